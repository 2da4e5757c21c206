"""Prints PyTorch's outputs and gradients for the models of layer-models.ts, computed in float64.

python3 layer-references.py > layer-references.jsonl
"""

import json
import math

import torch
from torch.nn import functional as F

TOKENS = torch.tensor([[3, 1, 4, 0, 0], [0, 5, 2, 6, 5]])
CONTEXT = torch.tensor([[2, 6, 0], [0, 0, 0]])
weights = {}


def pattern(name, *shape):
    return (0.7 * torch.sin(len(name) + torch.arange(math.prod(shape), dtype=torch.float64) ** 2)).reshape(shape)


def weight(name, *shape):
    return weights.setdefault(name, pattern(name, *shape).requires_grad_())


def linear(prefix, x, units, bias=True):
    return x @ weight(f"{prefix}kernel", x.shape[-1], units) + (weight(f"{prefix}bias", units) if bias else 0)


def rotate(x, theta):
    """Multiplies the complex numbers x[i] + j x[i + d / 2] by a phase."""
    length, size = x.shape[-2:]
    angles = torch.outer(torch.arange(length), theta ** (-torch.arange(0, size, 2, dtype=torch.float64) / size))
    rotated = torch.complex(*x.chunk(2, -1)) * torch.exp(1j * angles)
    return torch.cat([rotated.real, rotated.imag], -1)


def attention(name, x, heads, key_heads, size, context=None, mask=None, causal=False, theta=None, bias=True):
    units = [heads * size, key_heads * size, key_heads * size]
    if context is None:
        parts = linear(f"{name}/qkv_", x, sum(units), bias).split(units, -1)
    else:
        parts = linear(f"{name}/q_", x, units[0]), *linear(f"{name}/kv_", context, 2 * units[1]).chunk(2, -1)
    q, k, v = (part.unflatten(-1, (-1, size)).transpose(1, 2) for part in parts)
    if theta:
        q, k = rotate(q, theta), rotate(k, theta)
    visible = torch.ones(q.shape[2], k.shape[2], dtype=torch.bool)
    visible = (visible.tril() if causal else visible) & (True if mask is None else mask[:, None, None])
    y = F.scaled_dot_product_attention(q, k, v, visible, enable_gqa=True)
    return linear(f"{name}/output_", y.transpose(1, 2).flatten(2), x.shape[-1], bias)


def llama(table):
    x = table[TOKENS]
    for _ in range(2):
        normalized = F.rms_norm(x, [4], weight("norm/gamma", 4), 0.01)
        x = x + attention("self", normalized, 4, 2, 4, mask=TOKENS != 0, causal=True, theta=100, bias=False)
    return F.linear(x, table)


def bert(table):
    x = table[TOKENS] + weight("positions/embeddings", 6, 4)[:5]
    x = F.gelu(linear("up/", attention("self", x, 2, 2, 2, mask=TOKENS != 0), 4))
    return F.linear(x, table, weight("head/bias", 7))


def vit(table):
    x = torch.cat([weight("class/token", 1, 1, 4).expand(2, 1, 4), table[TOKENS]], 1)
    x = attention("self", x + weight("positions/embeddings", 6, 4), 2, 1, 2, mask=F.pad(TOKENS != 0, (1, 0), value=True))
    return F.gelu(linear("up/", x, 4), approximate="tanh")[:, 0]


def translation(table):
    context = weight("source/embeddings", 7, 6)[CONTEXT]
    x = attention("cross", table[TOKENS], 2, 2, 2, context, mask=CONTEXT != 0)
    return attention("self", x, 2, 2, 2, causal=True)


def rounded(tensor):
    return [round(value, 6) for value in tensor.flatten().tolist()]


for model in llama, bert, vit, translation:
    weights.clear()
    output = model(weight("token_Table/embeddings", 7, 4))
    loss = (output * pattern("", *output.shape)).sum()
    loss.backward()
    gradients = {name: rounded(tensor.grad) for name, tensor in weights.items()}
    print(json.dumps({"name": model.__name__, "output": rounded(output), "loss": loss.item(), "gradients": gradients}))
