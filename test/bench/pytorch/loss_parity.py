"""Repeats the GPT-2 run that loss-parity.ts has described in a directory, and prints the losses as JSON."""

import json
import math
import sys
from pathlib import Path

import numpy
import torch
from programs import build_network, build_optimizer, loss_function, set_precision


def state_dict(weights, values):
    """Translates Hayate's names, and its [inputs, outputs] kernels."""
    state = {}
    for weight, part in zip(weights, values.split([math.prod(weight["shape"]) for weight in weights])):
        *module, kind = weight["name"].replace("/", ".").replace("_", ".").split(".")
        tensor = part.view(weight["shape"])
        name = ".".join([*module, "bias" if kind in ("bias", "beta") else "weight"])
        state[name] = tensor.T if kind == "kernel" else tensor
    return state


def main(directory):
    run = json.loads((directory / "run.json").read_text())
    device = torch.device("cuda" if run["device"] == "gpu" else "cpu")
    parameters = run["parameters"]
    set_precision(run["precision"])
    network = build_network("gpt2", parameters, device)
    values = torch.from_numpy(numpy.fromfile(directory / "weights.bin", "<f4")).to(device)
    network.load_state_dict(state_dict(run["weights"], values))
    optimizer = build_optimizer("gpt2", parameters, network, fused=True)
    loss_of = loss_function(network, device, run["precision"])
    tokens = torch.from_numpy(numpy.fromfile(run["tokens"], "<u2").astype("int64")).to(device)
    positions = torch.arange(parameters["sequenceLength"], device=device)
    losses = []
    for starts, learning_rate in zip(torch.tensor(run["starts"], device=device), run["learningRates"]):
        for group in optimizer.param_groups:
            group["lr"] = learning_rate
        indices = starts[:, None] + positions
        loss = loss_of(tokens[indices], tokens[indices + 1])
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        losses.append(loss.detach())
    print(json.dumps(torch.stack(losses).tolist()))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
