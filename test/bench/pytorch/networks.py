"""PyTorch versions of alexnet, vgg16, resnet50 and mobilenet-v2, with the same layers and parameter counts.

TensorFlow's 'same' padding can be asymmetric for strided windows, which PyTorch's layers cannot express. With
`exact`, an explicit pad op makes the networks compute the same function. Otherwise padding is symmetric with the
same output size, as is idiomatic in PyTorch. That avoids the pad op's time and memory, so step time comparisons
use it.
"""

import torch
from torch import nn
from torch.nn import functional


def build(model, image_size, classes, exact):
    make = {"alexnet": alexnet, "vgg16": vgg16, "resnet50": resnet50, "mobilenet-v2": mobilenet_v2}[model]
    network = make(image_size, classes, exact)
    initialize(network)
    return network


def same_padding(size, kernel, stride):
    """TensorFlow's (before, after) padding for ceil(size / stride) outputs."""
    total = max(0, (-(-size // stride) - 1) * stride + kernel - size)
    return total // 2, total - total // 2


class Window(nn.Module):
    """A convolution or max pooling with 'same' padding. `size` is the input height and width."""

    def __init__(self, size, kernel, stride, make, exact, fill=0.0):
        super().__init__()
        before, after = same_padding(size, kernel, stride)
        self.pads = (before, after, before, after) if exact and before != after else None
        self.fill = fill
        self.inner = make(0 if self.pads else after)

    def forward(self, x):
        return self.inner(x if self.pads is None else functional.pad(x, self.pads, value=self.fill))


def convolution(size, inputs, outputs, kernel, stride=1, bias=True, exact=False, groups=1):
    def make(padding):
        return nn.Conv2d(inputs, outputs, kernel, stride, padding, groups=groups, bias=bias)

    return Window(size, kernel, stride, make, exact)


def alexnet(size, classes, exact):
    def block(size, inputs, outputs, kernel, stride=1):
        return [convolution(size, inputs, outputs, kernel, stride, exact=exact), nn.ReLU(inplace=True)]

    first = -(-size // 4)
    second = (first - 3) // 2 + 1
    third = (second - 3) // 2 + 1
    last = (third - 3) // 2 + 1
    return nn.Sequential(
        *block(size, 3, 64, 11, 4),
        nn.MaxPool2d(3, 2),
        *block(first, 64, 192, 5),
        nn.MaxPool2d(3, 2),
        *block(third, 192, 384, 3),
        *block(third, 384, 256, 3),
        *block(third, 256, 256, 3),
        nn.MaxPool2d(3, 2),
        nn.Flatten(),
        nn.Dropout(0.5),
        nn.Linear(256 * last * last, 4096),
        nn.ReLU(inplace=True),
        nn.Dropout(0.5),
        nn.Linear(4096, 4096),
        nn.ReLU(inplace=True),
        nn.Linear(4096, classes),
    )


def vgg16(size, classes, exact):
    layers, inputs = [], 3
    for channels, count in [(64, 2), (128, 2), (256, 3), (512, 3), (512, 3)]:
        for _ in range(count):
            layers += [convolution(size, inputs, channels, 3, exact=exact), nn.ReLU(inplace=True)]
            inputs = channels
        layers.append(nn.MaxPool2d(2))
        size //= 2
    dense = [nn.Linear(512 * size * size, 4096), nn.ReLU(inplace=True), nn.Linear(4096, 4096), nn.ReLU(inplace=True)]
    return nn.Sequential(*layers, nn.Flatten(), *dense, nn.Linear(4096, classes))


def normalized(size, inputs, outputs, kernel, stride, exact, groups=1):
    return nn.Sequential(
        convolution(size, inputs, outputs, kernel, stride, bias=False, exact=exact, groups=groups),
        nn.BatchNorm2d(outputs, eps=1e-5, momentum=0.1),  # equivalent to momentum=0.9 in Keras
    )


class Bottleneck(nn.Module):
    def __init__(self, size, inputs, channels, stride, projects, exact):
        super().__init__()
        inner = -(-size // stride)
        self.narrow = normalized(size, inputs, channels, 1, 1, exact)
        self.middle = normalized(size, channels, channels, 3, stride, exact)
        self.wide = normalized(inner, channels, 4 * channels, 1, 1, exact)
        self.shortcut = normalized(size, inputs, 4 * channels, 1, stride, exact) if projects else nn.Identity()
        self.relu = nn.ReLU(inplace=True)

    def forward(self, x):
        y = self.relu(self.middle(self.relu(self.narrow(x))))
        return self.relu(self.wide(y) + self.shortcut(x))


def resnet50(size, classes, exact):
    layers = [normalized(size, 3, 64, 7, 2, exact), nn.ReLU(inplace=True)]
    size = -(-size // 2)
    layers.append(Window(size, 3, 2, lambda padding: nn.MaxPool2d(3, 2, padding), exact, fill=float("-inf")))
    size, inputs = -(-size // 2), 64
    for stage, (channels, blocks) in enumerate([(64, 3), (128, 4), (256, 6), (512, 3)]):
        for block in range(blocks):
            stride = 2 if stage > 0 and block == 0 else 1
            layers.append(Bottleneck(size, inputs, channels, stride, block == 0, exact))
            size, inputs = -(-size // stride), 4 * channels
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(inputs, classes))


class InvertedResidual(nn.Module):
    def __init__(self, size, inputs, outputs, expansion, stride, exact):
        super().__init__()
        wide = expansion * inputs
        self.is_residual = inputs == outputs
        self.layers = nn.Sequential(
            *([normalized(size, inputs, wide, 1, 1, exact), nn.ReLU6(inplace=True)] if expansion > 1 else []),
            normalized(size, wide, wide, 3, stride, exact, groups=wide),
            nn.ReLU6(inplace=True),
            normalized(-(-size // stride), wide, outputs, 1, 1, exact),
        )

    def forward(self, x):
        return x + self.layers(x) if self.is_residual else self.layers(x)


def mobilenet_v2(size, classes, exact):
    layers = [normalized(size, 3, 32, 3, 2, exact), nn.ReLU6(inplace=True)]
    size, inputs = -(-size // 2), 32
    stages = [(1, 16, 1, 1), (6, 24, 2, 2), (6, 32, 3, 2), (6, 64, 4, 2), (6, 96, 3, 1), (6, 160, 3, 2), (6, 320, 1, 1)]
    for expansion, channels, blocks, first_stride in stages:
        for stride in [first_stride] + [1] * (blocks - 1):
            layers.append(InvertedResidual(size, inputs, channels, expansion, stride, exact))
            size, inputs = -(-size // stride), channels
    layers += [normalized(size, inputs, 1280, 1, 1, exact), nn.ReLU6(inplace=True)]
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(1280, classes))


@torch.no_grad()
def initialize(network):
    """Matches the built-in programs: He uniform, Glorot uniform for the last layer, zero biases, default batch norm."""
    dense = [module for module in network.modules() if isinstance(module, nn.Linear)]
    for module in network.modules():
        if isinstance(module, (nn.Conv2d, nn.Linear)):
            if module is dense[-1]:
                nn.init.xavier_uniform_(module.weight)
            else:
                nn.init.kaiming_uniform_(module.weight, nonlinearity="relu")
            if module.bias is not None:
                nn.init.zeros_(module.bias)
