"""The networks, optimizers, losses and batches of Hayate's benchmark programs, under the same parameter names."""

import os

import networks
import sequence_networks
import torch
from torch.nn import functional
from torch.utils.checkpoint import checkpoint

IMAGES = {"imageSize": 224, "classes": 1000}
TRANSFORMER = {"layers": 12, "heads": 12, "hiddenSize": 768, "learningRate": 1e-4}
QWEN3 = {"layers": 28, "hiddenSize": 2048, "sequenceLength": 2048, "vocabularySize": 151_936, "learningRate": 1e-4}
DEFAULTS = {
    "alexnet": IMAGES | {"learningRate": 0.001},
    "vgg16": IMAGES | {"learningRate": 0.001},
    "resnet50": IMAGES | {"learningRate": 0.01},
    "mobilenet-v2": IMAGES | {"learningRate": 0.01},
    "gpt2": TRANSFORMER | {"sequenceLength": 1024, "vocabularySize": 50_304},
    "qwen3": QWEN3,
    "vit": TRANSFORMER | IMAGES | {"patchSize": 16},
    "lstm": {"hiddenSize": 512, "sequenceLength": 128, "vocabularySize": 10_000, "classes": 1000, "learningRate": 1e-4},
}
# Trainable parameters of Hayate's programs with these defaults.
COUNTS = {
    "alexnet": 61_100_840,
    "vgg16": 138_357_544,
    "resnet50": 25_557_032,
    "mobilenet-v2": 3_504_872,
    "gpt2": 124_475_904,
    "qwen3": 1_720_574_976,
    "vit": 86_567_656,
    "lstm": 9_831_400,
}
SEQUENCE_NETWORKS = {
    "gpt2": sequence_networks.Gpt2,
    "qwen3": sequence_networks.Qwen3,
    "vit": sequence_networks.Vit,
    "lstm": sequence_networks.Lstm,
}


def trainable(network):
    return [weight for weight in network.parameters() if weight.requires_grad]


def parameter_count(network):
    return sum(weight.numel() for weight in trainable(network))


def build_network(model, parameters, device, exact_padding=False):
    """Raises ValueError if the parameter count differs from that of Hayate's program."""
    with device:
        if model in SEQUENCE_NETWORKS:
            network = SEQUENCE_NETWORKS[model](parameters)
        else:
            network = networks.build(model, parameters["imageSize"], parameters["classes"], exact_padding)
    if parameters == DEFAULTS[model] and parameter_count(network) != COUNTS[model]:
        raise ValueError(f"{model} has {parameter_count(network)} parameters, but Hayate's has {COUNTS[model]}")
    return network


class Checkpointed(torch.nn.Module):
    def __init__(self, block):
        super().__init__()
        self.block = block

    def forward(self, x):
        # No block has dropout, and reading the generator's state would prevent CUDA graphs.
        return checkpoint(self.block, x, use_reentrant=False, preserve_rng_state=False)


def blocks_of(network):
    return getattr(network, "blocks", network)


def checkpoint_blocks(network):
    blocks = blocks_of(network)
    for at, block in enumerate(blocks.children()):
        if isinstance(block, (sequence_networks.Block, networks.Bottleneck, networks.InvertedResidual)):
            blocks[at] = Checkpointed(block)


def build_optimizer(model, parameters, network, fused, capturable=False):
    weights = trainable(network)
    options = {"lr": parameters["learningRate"], "fused": fused or None}  # None selects foreach on a GPU
    if model not in SEQUENCE_NETWORKS:
        return torch.optim.SGD(weights, momentum=0.9, **options)
    groups = [
        {"params": [weight for weight in weights if weight.dim() > 1], "weight_decay": 0.01},
        {"params": [weight for weight in weights if weight.dim() == 1], "weight_decay": 0.0},
    ]
    return torch.optim.AdamW(groups, capturable=capturable, **options)


def random_batch(parameters, batch, device, layout):
    if "imageSize" in parameters:
        size = parameters["imageSize"]
        x = torch.randn(batch, 3, size, size, device=device).to(memory_format=layout)
    else:
        x = torch.randint(parameters["vocabularySize"], (batch, parameters["sequenceLength"]), device=device)
    y = torch.randint(parameters["classes"], (batch,), device=device) if "classes" in parameters else x.roll(-1, 1)
    return x, y


def set_precision(precision):
    torch.backends.cuda.matmul.allow_tf32 = torch.backends.cudnn.allow_tf32 = precision != "float32"
    torch.backends.cudnn.benchmark = True


def share_cores(world_size):
    """Limits a CPU rank to its share of the cores. By default, the threads of all ranks compete for every core."""
    torch.set_num_threads(max(1, len(os.sched_getaffinity(0)) // world_size))


def loss_function(network, device, precision):
    device_type, is_mixed = device.type, precision == "bfloat16"

    def loss(x, y):
        with torch.autocast(device_type, torch.bfloat16, enabled=is_mixed):
            return functional.cross_entropy(network(x).flatten(0, -2), y.flatten())

    return loss
