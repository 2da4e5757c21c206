"""Seconds of PyTorch's all_reduce by size, over NCCL or Gloo: what `npm run bench -- allreduce` is compared with.

python3 test/bench/pytorch/allreduce.py --world-size 2 --bytes 65536 16777216 --device cpu
Options for ranks that share a GPU are those of ddp.py.
"""

import argparse
import statistics
import time

import torch
import torch.distributed as dist
from ddp import add_rank_options, device_of, refuse_missing_gpus, start_ranks
from document import print_document


def seconds_of(numbers, repeats):
    """Median seconds by the GPU's clock, behind a barrier; the first ones warm up."""
    measured = []
    if numbers.device.type == "cpu":
        return seconds_of_slowest(numbers, repeats)
    for _ in range(repeats + 3):
        dist.barrier()
        before, behind = (torch.cuda.Event(enable_timing=True) for _ in range(2))
        before.record()
        dist.all_reduce(numbers)
        behind.record()
        behind.synchronize()
        measured.append(before.elapsed_time(behind) / 1000)
    return statistics.median(measured[3:])


def seconds_of_slowest(numbers, repeats):
    """Median over the repeats of the slowest rank's seconds."""
    measured = []
    for _ in range(repeats + 3):
        dist.barrier()
        before = time.perf_counter()
        dist.all_reduce(numbers)
        measured.append(time.perf_counter() - before)
    slowest = torch.tensor(measured[3:], dtype=torch.float64)
    dist.all_reduce(slowest, op=dist.ReduceOp.MAX)
    return statistics.median(slowest.tolist())


def measure(rank, asked):
    device = device_of(rank, asked)
    results = []
    for size in asked.bytes:
        seconds = seconds_of(torch.zeros(size // 4, device=device), asked.repeats)
        results.append({"engine": "pytorch", "world": asked.world_size, "bytes": size, "seconds": seconds})
    if rank == 0:
        print_document("allreduce", {"sharedGpu": asked.share_gpu}, device, asked.repeats, results)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bytes", type=int, nargs="+", default=[65536, 1 << 20, 16 << 20, 100 << 20])
    parser.add_argument("--repeats", type=int, default=10)
    parser.add_argument("--device", choices=["cuda", "cpu"], default="cuda")
    add_rank_options(parser)
    asked = parser.parse_args()
    if asked.device == "cuda":
        refuse_missing_gpus(parser, asked)
    start_ranks(measure, asked)


if __name__ == "__main__":
    main()
