"""Measures PyTorch's all-reduce overhead: times concurrent independent ranks, then DistributedDataParallel.

python3 test/bench/pytorch/ddp.py --model resnet50 --batch 64 --precision tf32 --layout NHWC --world-size 2
Each rank uses one GPU, or all share the first with --share-gpu. Sharing needs NCCL 2.30 or newer (pass --nccl if
PyTorch's is older). Start MPS first (nvidia-cuda-mps-control -d), or ranks that share a GPU are time-sliced.
"""

import os
import statistics
import sys
import tempfile

import torch
import torch.distributed as dist
from document import print_document
from programs import set_precision
from torch import multiprocessing
from torch.nn.parallel import DistributedDataParallel
from train import Training, checked, options_parser, runs, window


def add_rank_options(parser):
    parser.add_argument("--world-size", type=int, default=2, help="number of ranks, one process each")
    parser.add_argument("--share-gpu", action="store_true", help="all ranks on the first GPU")
    parser.add_argument("--nccl", help="path of the libnccl.so.2 to use instead of PyTorch's")


def check_gpus(parser, options):
    if options.world_size < 2:
        parser.error("--world-size must be at least 2")
    found = torch.cuda.device_count()
    if found < (1 if options.share_gpu else options.world_size):
        parser.error(f"--world-size {options.world_size} needs one GPU per rank, but found {found}; add --share-gpu")


def start_ranks(run, options):
    """Calls run(rank, options) in a process for each rank, once all are connected."""
    if options.share_gpu:
        os.environ |= {"NCCL_MULTI_RANK_GPU_ENABLE": "1", "NCCL_MAX_CTAS": os.environ.get("NCCL_MAX_CTAS", "8")}
    if options.nccl:
        os.environ["LD_PRELOAD"] = os.path.abspath(options.nccl)
    with tempfile.TemporaryDirectory() as directory:
        rendezvous = os.path.join(directory, "rendezvous")
        multiprocessing.spawn(connected, args=(run, options, rendezvous), nprocs=options.world_size)


def connected(rank, run, options, rendezvous):
    device = device_of(rank, options)
    if device.type == "cuda":
        torch.cuda.set_device(device)
    backend = "nccl" if device.type == "cuda" else "gloo"
    dist.init_process_group(backend, init_method=f"file://{rendezvous}", rank=rank, world_size=options.world_size)
    run(rank, options)
    dist.destroy_process_group()


def device_of(rank, options):
    if getattr(options, "device", "cuda") == "cpu":
        return torch.device("cpu")
    return torch.device("cuda", 0 if options.share_gpu else rank)


def distributed(network):
    return DistributedDataParallel(network, gradient_as_bucket_view=True)


def measure(options, device, wrap):
    """Median over the windows of the mean step time in seconds. All ranks start each window together."""
    step = Training(options, device, fused=True, wrap=wrap).step
    for _ in range(options.warm_up):
        step()
    seconds = []
    for _ in range(options.windows):
        dist.barrier()
        seconds.append(window(step, options.steps, device)[0])
    return statistics.median(seconds)


def slowest(seconds, device):
    found = torch.tensor(seconds, dtype=torch.float64, device=device)
    dist.all_reduce(found, op=dist.ReduceOp.MAX)
    return found.item()


def train(rank, options):
    device = device_of(rank, options)
    results = []
    for one in runs(options):
        set_precision(one.precision)
        baseline = slowest(measure(one, device, wrap=lambda network: network), device)
        with_ddp = slowest(measure(one, device, wrap=distributed), device)
        labels = {"model": one.model, "batch": one.batch, "precision": one.precision, "layout": one.layout}
        results.append(labels | {"baselineSeconds": baseline, "stepSeconds": with_ddp, "ratio": with_ddp / baseline})
        if rank == 0:
            times = f"{1000 * baseline:.2f} ms without DDP, {1000 * with_ddp:.2f} ms with DDP"
            print(*labels.values(), times, file=sys.stderr, flush=True)
    if rank == 0:
        settings = {"engine": "pytorch", "worldSize": options.world_size, "sharedGpu": options.share_gpu}
        settings["parameters"] = options.parameters
        if device.type == "cuda":
            settings["nccl"] = ".".join(map(str, torch.cuda.nccl.version()))
        print_document("train-distributed", settings, device, options.steps, results)


def main():
    parser = options_parser(__doc__)
    add_rank_options(parser)
    options = checked(parser)
    if options.device == "cuda":
        check_gpus(parser, options)
    start_ranks(train, options)


if __name__ == "__main__":
    main()
