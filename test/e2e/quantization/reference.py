"""Writes reference.safetensors: the weights of a tiny Llama after ../programs/quantized-llama.ts, as simulated."""

import pathlib
import sys

import safetensors.torch
import torch
import torch.nn.functional as F
import transformers

HERE = pathlib.Path(__file__).parent
sys.path.append(str(HERE / "../../bench/pytorch"))
from quantized_training import QuantizedPods

MODEL = HERE / "../../../worker/models/hugging-face/testing/fixtures/llama3"
LENGTH = 8
GLOBAL_BATCH_SIZE = 12
ACCUMULATION = 2
UPDATES = 4
PROJECTIONS = ("q_proj", "k_proj", "v_proj")


def summed_mean_losses(model, samples):
    """`samples` has the shape [batches, batch size]. Like Hayate, a pod sums the mean loss of each of its batches."""
    at = samples[..., None] * LENGTH + torch.arange(LENGTH + 1)
    tokens = (1 + (at * at) % 23).flatten(0, 1)
    logits = model(tokens[:, :-1]).logits
    return len(samples) * F.cross_entropy(logits.flatten(0, 1), tokens[:, 1:].flatten())


def fuse_projections(attention):
    """Hayate stores the three projections as one matrix, and blocks follow its rows."""
    parts = [getattr(attention, name) for name in PROJECTIONS]
    sizes = [part.out_features for part in parts]
    attention.fused = torch.nn.Linear(parts[0].in_features, sum(sizes))
    attention.fused.weight.data = torch.cat([part.weight.data for part in parts])
    attention.fused.bias.data = torch.cat([part.bias.data for part in parts])
    for at, name in enumerate(PROJECTIONS):
        delattr(attention, name)
        setattr(attention, name, lambda x, at=at: attention.fused(x).split(sizes, -1)[at])
    return sizes


def flat_weights(model, sizes):
    """All weights, in the order of their names in `transformers`."""
    weights = model.state_dict()
    for key in [key for key in weights if ".fused." in key]:
        weights |= {key.replace("fused", name): part for name, part in zip(PROJECTIONS, weights.pop(key).split(sizes))}
    return torch.cat([weights[key].flatten() for key in sorted(weights)])


def train(pod_count, ranks_per_pod, bits):
    model = transformers.AutoModelForCausalLM.from_pretrained(MODEL, dtype=torch.float32)
    for layer in model.model.layers:
        sizes = fuse_projections(layer.self_attn)
    pods = QuantizedPods(model, pod_count, bits, ranks_per_pod)
    optimizer = torch.optim.AdamW(model.parameters(), lr=0.002, eps=1e-5, weight_decay=0.1)
    shape = (UPDATES, ACCUMULATION, pod_count, ranks_per_pod, -1)
    for samples in torch.arange(UPDATES * ACCUMULATION * GLOBAL_BATCH_SIZE).view(shape):
        pods.backward(lambda pod: summed_mean_losses(model, samples[:, pod].flatten(0, 1)).backward())
        for weight in model.parameters():
            weight.grad /= ACCUMULATION * pod_count * ranks_per_pod
        torch.nn.utils.clip_grad_norm_(model.parameters(), 0.1)
        pods.step(optimizer)
    return flat_weights(model, sizes)


CASES = {"3x1 Int4": (3, 1, 4), "3x1 Int8": (3, 1, 8), "2x2 Int4": (2, 2, 4)}
safetensors.torch.save_file({name: train(*case) for name, case in CASES.items()}, HERE / "reference.safetensors")
