"""Times PyTorch's all_reduce by size over Gloo, as a baseline for `npm run bench -- allreduce`.

python3 test/bench/pytorch/allreduce.py --world-size 2 --bytes 65536 16777216
"""

import argparse
import os
import statistics
import tempfile
import time

import torch
import torch.distributed as dist
from document import print_document


def seconds_of_slowest(numbers, repeats):
    """Median over the repeats of the slowest rank's seconds. Excludes three warm-up runs."""
    measured = []
    for _ in range(repeats + 3):
        dist.barrier()
        before = time.perf_counter()
        dist.all_reduce(numbers)
        measured.append(time.perf_counter() - before)
    slowest = torch.tensor(measured[3:], dtype=torch.float64)
    dist.all_reduce(slowest, op=dist.ReduceOp.MAX)
    return statistics.median(slowest.tolist())


def measure(rank, options, rendezvous):
    dist.init_process_group("gloo", init_method=f"file://{rendezvous}", rank=rank, world_size=options.world_size)
    results = []
    for size in options.bytes:
        seconds = seconds_of_slowest(torch.zeros(size // 4), options.repeats)
        results.append({"engine": "pytorch", "worldSize": options.world_size, "bytes": size, "seconds": seconds})
    if rank == 0:
        print_document("allreduce", {}, torch.device("cpu"), options.repeats, results)
    dist.destroy_process_group()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bytes", type=int, nargs="+", default=[65536, 1 << 20, 16 << 20, 100 << 20])
    parser.add_argument("--repeats", type=int, default=10)
    parser.add_argument("--world-size", type=int, default=2, help="number of ranks, one process each")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        arguments = (options, os.path.join(directory, "rendezvous"))
        torch.multiprocessing.spawn(measure, args=arguments, nprocs=options.world_size)


if __name__ == "__main__":
    main()
