"""Finds the deepest GPT that PyTorch trains within a memory budget, for `npm run bench -- largest`."""

import argparse
import gc
import json
import sys

import torch
from programs import blocks_of, parameter_count, set_precision
from train import Training


def train(options, layers, compiles_blocks):
    """Compiling only the blocks and the loss takes one compilation for all depths."""
    device = torch.device(options.device)
    fixed = {"model": "gpt2", "layout": "NCHW", "exact_padding": False}
    sized = {"parameters": options.parameters | {"layers": layers}}
    gc.collect()
    torch.cuda.empty_cache()
    training = Training(argparse.Namespace(**(vars(options) | fixed | sized)), device, fused=True)
    network = training.network
    if compiles_blocks:
        for block in blocks_of(network):
            block.compile()

        def loss(x, y):
            with torch.autocast(device.type, torch.bfloat16, enabled=options.precision == "bfloat16"):
                return head_loss(network.encode(network.tokens(x)), network.tokens.weight, y)
    else:
        loss = torch.compile(training.loss)
    training.step(loss)
    result = {"layers": layers, "trainableParameters": parameter_count(network)}
    result["allocatorPeakBytes"] = peak_bytes(training, loss, device)
    print("compiled", "by block" if compiles_blocks else "as a whole", result, file=sys.stderr, flush=True)
    if not compiles_blocks:
        torch.compiler.reset()
    return result


@torch.compile
def head_loss(hidden, weight, y):
    return torch.nn.functional.cross_entropy((hidden @ weight.T).flatten(0, -2), y.flatten())


def peak_bytes(training, loss, device):
    """The CPU allocator has no statistics, so only weights, gradients and AdamW's state count there."""
    if device.type == "cpu":
        return 16 * parameter_count(training.network)
    gc.collect()
    torch.cuda.reset_peak_memory_stats()
    training.step(loss)
    torch.cuda.synchronize()
    return torch.cuda.max_memory_allocated()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--budget-bytes", type=float, required=True)
    parser.add_argument("--batch", type=int, required=True)
    parser.add_argument("--parameters", type=json.loads, default={})
    parser.add_argument("--precision", default="bfloat16")
    parser.add_argument("--device", default="cuda")
    parser.add_argument("--checkpointing", action="store_true")
    options = parser.parse_args()
    set_precision(options.precision)
    best = {"layers": 0, "trainableParameters": 0, "allocatorPeakBytes": None}
    # Compiling the whole model may save more. With checkpointing, the limit is the optimizer step instead.
    for stride, compiles_blocks in [(4, True), (1, True)] + ([] if options.checkpointing else [(1, False)]):
        while True:
            result = train(options, best["layers"] + stride, compiles_blocks)
            if result["allocatorPeakBytes"] > options.budget_bytes:
                break
            best = result
    print(json.dumps({"results": [best]}))


if __name__ == "__main__":
    main()
