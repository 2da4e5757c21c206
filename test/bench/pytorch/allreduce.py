"""Times PyTorch's all_reduce by size over NCCL or Gloo, as a baseline for `npm run bench -- allreduce`.

python3 test/bench/pytorch/allreduce.py --world-size 2 --bytes 65536 16777216 --device cpu
See ddp.py for the GPU sharing options.
"""

import argparse
import statistics
import time

import torch
import torch.distributed as dist
from ddp import add_rank_options, device_of, check_gpus, start_ranks
from document import print_document


def seconds_of(numbers, repeats):
    """Median time in seconds, measured with CUDA events after a barrier. Excludes three warm-up runs."""
    measured = []
    if numbers.device.type == "cpu":
        return seconds_of_slowest(numbers, repeats)
    for _ in range(repeats + 3):
        dist.barrier()
        before, after = (torch.cuda.Event(enable_timing=True) for _ in range(2))
        before.record()
        dist.all_reduce(numbers)
        after.record()
        after.synchronize()
        measured.append(before.elapsed_time(after) / 1000)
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


def measure(rank, options):
    device = device_of(rank, options)
    results = []
    for size in options.bytes:
        seconds = seconds_of(torch.zeros(size // 4, device=device), options.repeats)
        results.append({"engine": "pytorch", "worldSize": options.world_size, "bytes": size, "seconds": seconds})
    if rank == 0:
        print_document("allreduce", {"sharedGpu": options.share_gpu}, device, options.repeats, results)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bytes", type=int, nargs="+", default=[65536, 1 << 20, 16 << 20, 100 << 20])
    parser.add_argument("--repeats", type=int, default=10)
    parser.add_argument("--device", choices=["cuda", "cpu"], default="cuda")
    add_rank_options(parser)
    options = parser.parse_args()
    if options.device == "cuda":
        check_gpus(parser, options)
    start_ranks(measure, options)


if __name__ == "__main__":
    main()
