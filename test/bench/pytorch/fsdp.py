"""One rank of Llama under PyTorch's FSDP2, for `npm run bench -- fsdp`. It needs RANK and WORLD_SIZE.

It follows torchtitan: every block is compiled and sharded, the loss is compiled, weights are gathered in the compute
precision, and gradients are reduced in float32. Rank 0 prints one line of JSON for each side.
"""

import argparse
import gc
import json
import os

import torch
import torch.distributed as dist
from programs import share_cores
from torch import nn
from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import checkpoint_wrapper
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard
from torch.nn import functional
from train import window

WARMUP_STEPS = 3


def rotate(x, cos, sin):
    first, second = x.float().chunk(2, dim=-1)
    return torch.cat([first * cos - second * sin, second * cos + first * sin], dim=-1).to(x.dtype)


class Block(nn.Module):
    def __init__(self, config):
        super().__init__()
        hidden, inner = config["hidden_size"], config["intermediate_size"]
        self.head_size = hidden // config["num_attention_heads"]
        shared = self.head_size * config["num_key_value_heads"]
        self.attention_norm, self.mlp_norm = nn.RMSNorm(hidden, eps=1e-5), nn.RMSNorm(hidden, eps=1e-5)
        self.q, self.k, self.v, self.o, self.gate, self.up = (
            nn.Linear(hidden, size, bias=False) for size in (hidden, shared, shared, hidden, inner, inner)
        )
        self.down = nn.Linear(inner, hidden, bias=False)

    def forward(self, x, cos, sin):
        h = self.attention_norm(x)
        q, k, v = (each(h).unflatten(-1, (-1, self.head_size)).transpose(1, 2) for each in (self.q, self.k, self.v))
        q, k = rotate(q, cos, sin), rotate(k, cos, sin)
        attended = functional.scaled_dot_product_attention(q, k, v, is_causal=True, enable_gqa=True)
        x = x + self.o(attended.transpose(1, 2).flatten(2))
        h = self.mlp_norm(x)
        return x + self.down(functional.silu(self.gate(h)) * self.up(h))


class Llama(nn.Module):
    def __init__(self, config):
        super().__init__()
        hidden, vocabulary = config["hidden_size"], config["vocab_size"]
        self.embedding = nn.Embedding(vocabulary, hidden)
        self.blocks = nn.ModuleList(Block(config) for _ in range(config["num_hidden_layers"]))
        self.norm = nn.RMSNorm(hidden, eps=1e-5)
        self.head = nn.Linear(hidden, vocabulary, bias=False)
        if config["tie_word_embeddings"]:
            self.head.weight = self.embedding.weight

    def forward(self, tokens, cos, sin):
        x = self.embedding(tokens)
        for block in self.blocks:
            x = block(x, cos, sin)
        return self.head(self.norm(x))


def cross_entropy(logits, labels):
    return functional.cross_entropy(logits.flatten(0, 1).float(), labels.flatten())


def sharded_llama(options, device, checkpoints):
    with torch.device("meta"):
        model = Llama(options.config)
    dtype = torch.bfloat16 if options.precision == "bfloat16" else torch.float32
    settings = {
        "mesh": init_device_mesh(device.type, (dist.get_world_size(),)),
        "mp_policy": MixedPrecisionPolicy(param_dtype=dtype, reduce_dtype=torch.float32, cast_forward_inputs=False),
    }
    if device.type == "cpu":
        # On CPUs, memory is not compared. Hayate then has no budget, and keeps the gathered weights for the whole step.
        settings["reshard_after_forward"] = False
    for at, block in enumerate(model.blocks):
        wrapped = checkpoint_wrapper(block, preserve_rng_state=False) if checkpoints else block
        model.blocks[at] = torch.compile(wrapped, dynamic=False) if device.type == "cuda" else wrapped
        fully_shard(model.blocks[at], **settings)
    if not options.config["tie_word_embeddings"]:
        fully_shard(model.embedding, **settings)
        fully_shard([model.norm, model.head], **(settings | {"reshard_after_forward": False}))
    fully_shard(model, **settings)
    model.to_empty(device=device)
    for parameter in model.parameters():
        shard = parameter.detach().to_local()
        shard.normal_(std=0.02) if parameter.dim() > 1 else shard.fill_(1)
    return model


def measure(options, device, checkpoints):
    config, is_gpu = options.config, device.type == "cuda"
    model = sharded_llama(options, device, checkpoints)
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4, fused=True)
    length, half = config["max_position_embeddings"], config["hidden_size"] // config["num_attention_heads"] // 2
    angles = torch.outer(torch.arange(length, device=device), 1e4 ** -(torch.arange(half, device=device) / half))
    cos, sin = angles.cos(), angles.sin()
    tokens, labels = torch.randint(config["vocab_size"], (2, options.batch, length), device=device)
    loss = torch.compile(cross_entropy, dynamic=False) if is_gpu else cross_entropy

    def step():
        loss(model(tokens, cos, sin), labels).backward()
        optimizer.step()
        optimizer.zero_grad()

    for _ in range(WARMUP_STEPS):
        step()
    if is_gpu:
        torch.cuda.reset_peak_memory_stats()
    seconds = window(step, options.steps, device)[0]
    return {"seconds": seconds, "peakBytes": torch.cuda.max_memory_allocated() if is_gpu else None}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--config", type=json.loads, required=True, help="the config.json of a Llama")
    parser.add_argument("--batch", type=int, required=True)
    parser.add_argument("--steps", type=int, required=True)
    parser.add_argument("--precision", required=True)
    parser.add_argument("--device", choices=["cuda", "cpu"], required=True)
    parser.add_argument("--sides", required=True, help="some of pytorch,checkpointing")
    parser.add_argument("--communication", choices=["real", "stubbed"], required=True)
    parser.add_argument("--store", required=True, help="a new file, through which the ranks find each other")
    options = parser.parse_args()
    rank, world_size = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
    device = torch.device(options.device)
    if options.communication == "stubbed":
        from torch.testing._internal.distributed.fake_pg import FakeStore

        dist.init_process_group("fake", store=FakeStore(), rank=rank, world_size=world_size)
    else:
        backend = "nccl" if options.device == "cuda" else "gloo"
        dist.init_process_group(backend, f"file://{options.store}", rank=rank, world_size=world_size)
    if options.device == "cuda":
        torch.cuda.set_device(0)
    elif options.communication == "real":
        share_cores(world_size)
    for side in options.sides.split(","):
        try:
            result = measure(options, device, side == "checkpointing")
        except torch.OutOfMemoryError:
            # Other ranks would wait for this one.
            if options.communication == "real":
                raise
            result = {"seconds": None, "peakBytes": None}
        if dist.get_rank() == 0:
            print(json.dumps({"side": side, **result}), flush=True)
        gc.collect()
        torch.cuda.empty_cache()
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
