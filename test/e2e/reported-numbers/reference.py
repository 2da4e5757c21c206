"""Prints PyTorch's losses, gradient norms and learning rates for program.ts, computed in float64 on whole batches.

python3 reference.py > reference.json
"""

import json

import torch
from torch.nn import functional as F

VOCABULARY_SIZE = 32
SEQUENCE_LENGTH = 6
WIDTH = 256
GLOBAL_BATCH_SIZE = 8
STEPS = 12


def initial_weight(number, rows, columns):
    positions = torch.arange(rows * columns, dtype=torch.float64)
    values = torch.sin(number + positions**2) * (2 / rows) ** 0.5
    return values.reshape(rows, columns).requires_grad_()


def loss_of(weights, first_index, size):
    indices = torch.arange(first_index, first_index + size)[:, None]
    positions = torch.arange(SEQUENCE_LENGTH)
    tokens = (7 * indices + 3 * positions**2) % VOCABULARY_SIZE
    labels = torch.where(positions <= indices % SEQUENCE_LENGTH, (5 * tokens + 1) % VOCABULARY_SIZE, -100)
    embedding, *layers, head = weights
    hidden = embedding[tokens]
    for layer in layers:
        hidden = torch.tanh(hidden @ layer)
    return F.cross_entropy((hidden @ head).flatten(0, 1), labels.flatten())


def train(skipped_step=None):
    shapes = [(VOCABULARY_SIZE, WIDTH), *3 * [(WIDTH, WIDTH)], (WIDTH, VOCABULARY_SIZE)]
    weights = [initial_weight(number, *shape) for number, shape in enumerate(shapes)]
    optimizer = torch.optim.SGD(weights, lr=0.3)
    schedule = torch.optim.lr_scheduler.ExponentialLR(optimizer, gamma=0.9)
    steps = []
    for step in range(1, STEPS + 1):
        numbers = {"learningRate": schedule.get_last_lr()[0]}
        if step != skipped_step:
            optimizer.zero_grad()
            loss = loss_of(weights, (step - 1) * GLOBAL_BATCH_SIZE, GLOBAL_BATCH_SIZE)
            loss.backward()
            numbers["loss"] = loss.item()
            numbers["gradientNorm"] = torch.nn.utils.clip_grad_norm_(weights, 1).item()
            optimizer.step()
        schedule.step()
        numbers["validationLoss"] = loss_of(weights, 1000, 11).item()
        steps.append(numbers)
    return steps


print(json.dumps({"undisturbed": train(), "skippingStep3": train(skipped_step=3)}, indent=2))
