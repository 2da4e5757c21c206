"""Exports ResNet-50 or a GPT-2 with PyTorch, and times that file and Hayate's in ONNX Runtime on one thread."""

import json
import sys
import time

import numpy as np
import onnxruntime
import torch


class Block(torch.nn.Module):
    def __init__(self, width, heads):
        super().__init__()
        self.heads = heads
        self.norms = torch.nn.ModuleList(torch.nn.LayerNorm(width) for _ in range(2))
        self.qkv = torch.nn.Linear(width, 3 * width)
        self.output = torch.nn.Linear(width, width)
        gelu = torch.nn.GELU("tanh")
        self.mlp = torch.nn.Sequential(torch.nn.Linear(width, 4 * width), gelu, torch.nn.Linear(4 * width, width))

    def forward(self, x):
        parts = self.qkv(self.norms[0](x)).chunk(3, -1)
        q, k, v = (each.unflatten(-1, (self.heads, -1)).transpose(1, 2) for each in parts)
        mixed = torch.nn.functional.scaled_dot_product_attention(q, k, v, is_causal=True)
        x = x + self.output(mixed.transpose(1, 2).flatten(2))
        return x + self.mlp(self.norms[1](x))


class Gpt2(torch.nn.Module):
    def __init__(self, sizes):
        super().__init__()
        width = sizes["hiddenSize"]
        self.tokens = torch.nn.Embedding(sizes["vocabularySize"], width)
        self.positions = torch.nn.Parameter(torch.randn(sizes["sequenceLength"], width))
        blocks = [Block(width, sizes["heads"]) for _ in range(sizes["layers"])]
        self.blocks = torch.nn.Sequential(*blocks, torch.nn.LayerNorm(width))

    def forward(self, ids):
        return self.blocks(self.tokens(ids) + self.positions) @ self.tokens.weight.T


def export(name, sizes, file):
    """Returns the CPU seconds of the export itself, without imports and without building the model."""
    if name == "resnet50":
        import torchvision

        model, example = torchvision.models.resnet50(), torch.zeros(2, 3, 224, 224)
    else:
        model, example = Gpt2(sizes), torch.zeros(2, sizes["sequenceLength"], dtype=torch.int32)
    start = time.process_time()
    torch.onnx.export(model.eval(), (example,), file, dynamic_shapes=({0: "batch"},), verbose=False)
    return time.process_time() - start


def fastest_seconds(files, batch_size):
    """The files take turns, so that both meet the same load."""
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    sessions = [onnxruntime.InferenceSession(file, options) for file in files]
    times = [[] for _ in files]
    for _ in range(8):
        for session, own in zip(sessions, times, strict=True):
            [x] = session.get_inputs()
            feed = {x.name: np.ones([batch_size, *x.shape[1:]], "int32" if "int32" in x.type else "float32")}
            start = time.process_time()
            session.run(None, feed)
            own.append(time.process_time() - start)
    return [min(own) for own in times]


name, sizes, ours, theirs = sys.argv[1:]
export_seconds = export(name, json.loads(sizes), theirs)
runs = {batch_size: fastest_seconds([ours, theirs], batch_size) for batch_size in (1, 7)}
print(json.dumps({"exportSeconds": export_seconds, "runSeconds": runs}))
