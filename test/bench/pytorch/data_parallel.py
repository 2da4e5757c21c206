"""One rank of PyTorch's DDP, FSDP2 or HSDP, for `npm run bench -- nodes`. It takes torchrun's variables.

Each line of its input is a configuration in JSON. Rank 0 answers with the time of an update.
"""

import contextlib
import gc
import json
import os
import sys

import torch
import torch.distributed as dist
from programs import blocks_of, build_optimizer, loss_function, set_precision, share_cores
from quantized_training import power_sgd_state
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import bf16_compress_hook
from torch.distributed.algorithms.ddp_comm_hooks.powerSGD_hook import powerSGD_hook
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard
from torch.nn.parallel import DistributedDataParallel
from train import Training, checked, options_parser, runs, window


def compile_blocks(network):
    """Compiles block by block, as torchtitan does, so that each block's gradients are ready as early as possible."""
    if hasattr(network, "blocks"):
        blocks = network.blocks
    else:
        stages = []
        for layer in network:
            if not stages or any(True for _ in layer.parameters()):
                stages.append(nn.Sequential())
            stages[-1].append(layer)
        network = blocks = nn.Sequential(*stages)
    for block in blocks:
        block.forward = torch.compile(block.forward, dynamic=False)
    return network


def replicate(training, setting, device):
    """Returns the loss function, and a context for the micro-batches that do not communicate."""
    # Hayate all-reduces its moving averages with the gradients, which costs less than a broadcast in every step.
    ddp = DistributedDataParallel(
        training.network, bucket_cap_mb=setting["bucketMiB"], gradient_as_bucket_view=True, broadcast_buffers=False
    )
    if setting["strategy"] == "PowerSGD":
        ddp.register_comm_hook(power_sgd_state(), powerSGD_hook)
    elif setting["gradients"] == "bfloat16":
        ddp.register_comm_hook(None, bf16_compress_hook)
    return loss_function(ddp, device, setting["precision"]), ddp.no_sync


def shard(training, setting, options, device):
    """Like `replicate`. Weights stay gathered for a whole update, which sends the fewest bytes."""
    network, is_hybrid = training.network, setting["strategy"] == "HSDP"
    shape = (setting["nodes"], dist.get_world_size() // setting["nodes"]) if is_hybrid else (dist.get_world_size(),)
    mesh = init_device_mesh(device.type, shape, mesh_dim_names=("replicate", "shard")[-len(shape) :])
    policy = MixedPrecisionPolicy(
        param_dtype=torch.bfloat16 if setting["precision"] == "bfloat16" else torch.float32,
        reduce_dtype=getattr(torch, setting["gradients"]),
        cast_forward_inputs=False,
    )
    for module in [*blocks_of(network), network]:
        fully_shard(module, mesh=mesh, mp_policy=policy, reshard_after_forward=False)
    training.optimizer = build_optimizer(options.model, training.parameters, network, fused=True)
    set_sync = network.set_requires_all_reduce if is_hybrid else network.set_requires_gradient_sync

    @contextlib.contextmanager
    def no_sync():
        set_sync(False)
        network.set_reshard_after_backward(False)
        yield
        set_sync(True)
        network.set_reshard_after_backward(True)

    return loss_function(network, device, setting["precision"]), no_sync


def measure(training, loss, no_sync, options, device, steps):
    """The mean time of an update on the slowest rank."""

    def update():
        for micro_batch in range(1, options.accumulation + 1):
            with no_sync() if micro_batch < options.accumulation else contextlib.nullcontext():
                (loss(*training.batch) / options.accumulation).backward()
        if options.clip > 0:
            nn.utils.clip_grad_norm_(training.network.parameters(), options.clip)
        training.optimizer.step()
        training.optimizer.zero_grad()

    for _ in range(min(3, steps)):
        update()
    dist.all_reduce(torch.zeros(1, device=device))
    seconds = torch.tensor(window(update, steps, device)[0], device=device)
    dist.all_reduce(seconds, op=dist.ReduceOp.MAX)
    return seconds.item()


def main():
    parser = options_parser(__doc__)
    parser.add_argument("--accumulation", type=int, default=1, help="micro-batches per update")
    parser.add_argument("--clip", type=float, default=0, help="the global norm to clip by, or 0")
    (options,) = runs(checked(parser))
    is_gpu = options.device == "cuda"
    device = torch.device("cuda", 0) if is_gpu else torch.device("cpu")
    if is_gpu:
        torch.cuda.set_device(device)
        os.environ["LOCAL_RANK"] = "0"
    else:
        share_cores(int(os.environ["WORLD_SIZE"]))
    set_precision(options.precision)
    torch._dynamo.config.recompile_limit = 64
    torch._dynamo.config.optimize_ddp = False
    dist.init_process_group("nccl" if is_gpu else "gloo")
    training = None
    for line in sys.stdin:
        setting = json.loads(line)
        training = training or Training(options, device, True, compile_blocks if is_gpu else lambda network: network)
        if setting["strategy"] == "alone":
            loss, no_sync = loss_function(training.network, device, setting["precision"]), contextlib.nullcontext
        elif setting["strategy"] in ("DDP", "PowerSGD"):
            loss, no_sync = replicate(training, setting, device)
        else:
            loss, no_sync = shard(training, setting, options, device)
        # Training alone only decides the precision, of which the slower can take 15 times as long on a CPU.
        steps = max(1, 2 // options.accumulation) if setting["strategy"] == "alone" else options.steps
        seconds = measure(training, loss, no_sync, options, device, steps)
        if dist.get_rank() == 0:
            print(json.dumps({"seconds": seconds}), flush=True)
        # DDP's gradient hooks are removed when its wrapper is collected, but a sharded network stays sharded.
        loss = no_sync = None
        if setting["strategy"] in ("FSDP2", "HSDP"):
            training = None
        gc.collect()
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
