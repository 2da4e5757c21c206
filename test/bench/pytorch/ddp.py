"""What exchanging gradients adds to a training step in PyTorch: ranks that train alone at the same time, then with DistributedDataParallel.

python3 test/bench/pytorch/ddp.py --model resnet50 --batch 64 --precision tf32 --layout NHWC --world-size 2
Each rank takes one GPU, or all share the first with --share-gpu. That needs NCCL 2.30 or newer (--nccl names its libnccl.so.2, where PyTorch's
own is older). Start NVIDIA's MPS before (nvidia-cuda-mps-control -d), or ranks that share a GPU take turns.
"""

import os
import statistics
import sys
import tempfile

import torch
import torch.distributed as dist
from document import print_document
from torch import multiprocessing
from torch.nn.parallel import DistributedDataParallel
from train import checked, options_parser, runs, set_precision, training_step, window


def add_rank_options(parser):
    parser.add_argument("--world-size", type=int, default=2, help="ranks, each a process")
    parser.add_argument("--share-gpu", action="store_true", help="all ranks on the first GPU")
    parser.add_argument("--nccl", help="path of the libnccl.so.2 to use instead of PyTorch's")


def refuse_missing_gpus(parser, asked):
    if asked.world_size < 2:
        parser.error("--world-size is 2 or more")
    found = torch.cuda.device_count()
    if found < (1 if asked.share_gpu else asked.world_size):
        parser.error(f"--world-size {asked.world_size} takes one GPU a rank, and there are {found}; add --share-gpu")


def start_ranks(run, asked):
    """Calls run(rank, asked) in a process for each rank, once all are connected."""
    if asked.share_gpu:
        os.environ |= {"NCCL_MULTI_RANK_GPU_ENABLE": "1", "NCCL_MAX_CTAS": os.environ.get("NCCL_MAX_CTAS", "8")}
    if asked.nccl:
        os.environ["LD_PRELOAD"] = os.path.abspath(asked.nccl)
    with tempfile.TemporaryDirectory() as folder:
        multiprocessing.spawn(connected, args=(run, asked, os.path.join(folder, "rendezvous")), nprocs=asked.world_size)


def connected(rank, run, asked, rendezvous):
    device = device_of(rank, asked)
    if device.type == "cuda":
        torch.cuda.set_device(device)
    backend = "nccl" if device.type == "cuda" else "gloo"
    dist.init_process_group(backend, init_method=f"file://{rendezvous}", rank=rank, world_size=asked.world_size)
    run(rank, asked)
    dist.destroy_process_group()


def device_of(rank, asked):
    if getattr(asked, "device", "cuda") == "cpu":
        return torch.device("cpu")
    return torch.device("cuda", 0 if asked.share_gpu else rank)


def distributed(network):
    return DistributedDataParallel(network, gradient_as_bucket_view=True)


def measure(asked, device, wrap):
    """Median seconds of a step over all windows. All ranks start each window together."""
    step = training_step(asked, device, fused=True, wrap=wrap)
    for _ in range(asked.warm_up):
        step()
    seconds = []
    for _ in range(asked.windows):
        dist.barrier()
        seconds.append(window(step, asked.steps, device)[0])
    return statistics.median(seconds)


def slowest(seconds, device):
    found = torch.tensor(seconds, dtype=torch.float64, device=device)
    dist.all_reduce(found, op=dist.ReduceOp.MAX)
    return found.item()


def train(rank, asked):
    device = device_of(rank, asked)
    results = []
    for one in runs(asked):
        set_precision(one.precision)
        alone = slowest(measure(one, device, wrap=lambda network: network), device)
        together = slowest(measure(one, device, wrap=distributed), device)
        told = {"model": one.model, "batch": one.batch, "precision": one.precision, "layout": one.layout}
        results.append(told | {"aloneSeconds": alone, "stepSeconds": together, "ratio": together / alone})
        if rank == 0:
            times = f"{1000 * alone:.2f} ms alone, {1000 * together:.2f} ms with DDP"
            print(*told.values(), times, file=sys.stderr, flush=True)
    if rank == 0:
        settings = {"engine": "pytorch", "world": asked.world_size, "sharedGpu": asked.share_gpu}
        settings["imageSize"] = asked.image_size
        if device.type == "cuda":
            settings["nccl"] = ".".join(map(str, torch.cuda.nccl.version()))
        print_document("train-world", settings, device, asked.steps, results)


def main():
    parser = options_parser(__doc__)
    add_rank_options(parser)
    asked = checked(parser)
    if asked.device == "cuda":
        refuse_missing_gpus(parser, asked)
    start_ranks(train, asked)


if __name__ == "__main__":
    main()
