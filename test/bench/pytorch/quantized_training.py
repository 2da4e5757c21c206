"""`communication.quantization` in PyTorch: the pods of a job, simulated in one process.

It shares no code with Hayate. quantization_quality.py measures with it how well a model learns, and a test compares
Hayate's weights with it. See docs/design/communication.md for the scheme.
"""

import torch
import torch.nn.functional as F
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks.powerSGD_hook import PowerSGDState

BLOCK_SIZE = 64


def round_blocks(blocks, bits):
    """Rounds each row of `blocks` to the nearest of 2^bits - 1 levels, whose spacing is a bfloat16."""
    largest_level = 2 ** (bits - 1) - 1
    scales = (blocks.abs().amax(1, keepdim=True) / largest_level).bfloat16().float()
    levels = (blocks / torch.where(scales > 0, scales, 1)).round().clamp(-largest_level, largest_level)
    return levels * scales


def add_rounded_blocks(total, blocks, bits):
    total += round_blocks(blocks, bits)


class QuantizedPods:
    """Trains `model` as `pods` pods of `ranks_per_pod` ranks would, with gradients and updates of `bits` bits.

    Creating it stores the weights of linear layers as [inputs, outputs], like Hayate, since blocks follow the memory
    order. `kernel` may be a compiled `add_rounded_blocks`.
    """

    def __init__(self, model, pods, bits, ranks_per_pod=1, kernel=add_rounded_blocks):
        self.pods = pods
        self.shards = pods * ranks_per_pod
        self.bits = bits
        self.kernel = kernel
        tied = model.get_input_embeddings().weight
        for module in model.modules():
            if isinstance(module, nn.Linear) and module.weight is not tied:
                module.weight.data = module.weight.data.T.contiguous().T
        self.weights = [weight for weight in model.parameters() if weight.requires_grad]
        self.sums = [torch.zeros_like(weight) for weight in self.weights]

    def backward(self, run_backward_of_pod):
        """Sets each weight's gradient to the sum of the pods' rounded gradients, in the order of the pods."""
        for total in self.sums:
            total.zero_()
        for pod in range(self.pods):
            for weight in self.weights:
                weight.grad = None
            run_backward_of_pod(pod)
            for weight, total in zip(self.weights, self.sums):
                self._add_rounded(total, weight.grad)
        for weight, total in zip(self.weights, self.sums):
            weight.grad = total

    @torch.no_grad()
    def step(self, optimizer):
        """Adds the optimizer's rounded update to each matrix. Vectors get the exact one."""
        matrices = [weight for weight in self.weights if weight.dim() > 1]
        old_values = [matrix.clone() for matrix in matrices]
        optimizer.step()
        for matrix, old in zip(matrices, old_values):
            self._add_rounded(old, matrix.sub_(old))
            matrix.copy_(old)

    @torch.no_grad()
    def _add_rounded(self, total, values):
        if values.dim() == 1:
            total += values
            return
        flat_total = in_memory_order(total)
        flat = in_memory_order(values)
        elements = len(flat)
        if elements % (self.shards * BLOCK_SIZE) == 0:
            self.kernel(flat_total.view(-1, BLOCK_SIZE), flat.view(-1, BLOCK_SIZE), self.bits)
            return
        # Each shard begins a new block.
        shards = F.pad(flat, (0, -elements % self.shards)).view(self.shards, -1)
        shard_length = shards.shape[1]
        blocks = F.pad(shards, (0, -shard_length % BLOCK_SIZE)).view(-1, BLOCK_SIZE)
        rounded = round_blocks(blocks, self.bits).view(self.shards, -1)
        flat_total += rounded[:, :shard_length].flatten()[:elements]


def in_memory_order(tensor):
    """A flat view of a tensor that is contiguous or transposed."""
    return (tensor if tensor.is_contiguous() else tensor.T).detach().view(-1)


def power_sgd_state():
    """The alternative that PyTorch ships, at the rank that a Transformer needs in its paper (Vogels et al., 2019)."""
    return PowerSGDState(None, matrix_approximation_rank=32, start_powerSGD_iter=2)
