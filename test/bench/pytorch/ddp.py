"""One rank of PyTorch's DistributedDataParallel, for `npm run bench -- nodes`. It takes torchrun's variables.

For each line of its input, which is a bucket size in MiB, rank 0 prints the step time with and without communication.
"""

import gc
import json
import os
import sys

import torch
import torch.distributed as dist
from programs import blocks_of, loss_function, set_precision
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from train import Training, checked, options_parser, runs, window


def compile_blocks(network):
    """Compiles block by block, as torchtitan does, so that each block's gradients are ready as early as possible."""
    stages = []
    for layer in blocks_of(network):
        if not stages or any(True for _ in layer.parameters()):
            stages.append(nn.Sequential())
        stages[-1].append(layer)
    blocks = nn.Sequential(*stages)
    for block in blocks:
        block.forward = torch.compile(block.forward, dynamic=False)
    if not hasattr(network, "blocks"):
        return blocks
    network.blocks = blocks
    return network


def mean_step_seconds(step, options, device):
    """Of the slowest rank."""
    for _ in range(3):
        step()
    dist.all_reduce(torch.zeros(1, device=device))
    seconds = torch.tensor(window(step, options.steps, device)[0], device=device)
    dist.all_reduce(seconds, op=dist.ReduceOp.MAX)
    return seconds.item()


def main():
    (options,) = runs(checked(options_parser(__doc__)))
    is_gpu = options.device == "cuda"
    device = torch.device("cuda", 0) if is_gpu else torch.device("cpu")
    if not is_gpu:
        torch.set_num_threads(max(1, len(os.sched_getaffinity(0)) // int(os.environ["WORLD_SIZE"])))
    set_precision(options.precision)
    torch._dynamo.config.recompile_limit = 64
    torch._dynamo.config.optimize_ddp = False
    training = Training(options, device, fused=True, wrap=compile_blocks if is_gpu else lambda network: network)
    for _ in range(2):
        training.step()
    dist.init_process_group("nccl" if is_gpu else "gloo")
    compute_seconds = None
    for line in sys.stdin:
        # Hayate all-reduces its moving averages with the gradients, which costs less than a broadcast in every step.
        ddp = DistributedDataParallel(
            training.network, bucket_cap_mb=int(line), gradient_as_bucket_view=True, broadcast_buffers=False
        )
        training.loss = loss_function(ddp, device, options.precision)
        seconds = mean_step_seconds(training.step, options, device)
        if compute_seconds is None:
            with ddp.no_sync():
                compute_seconds = mean_step_seconds(training.step, options, device)
        if dist.get_rank() == 0:
            print(json.dumps({"computeSeconds": compute_seconds, "seconds": seconds}), flush=True)
        # A module's gradient hooks are removed when its wrapper is collected.
        ddp = training.loss = None
        gc.collect()
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
