"""Measures step time and memory in eager PyTorch, as a baseline for `npm run bench -- train`.

python3 test/bench/pytorch/train.py --model resnet50 --batch 64 --precision tf32 --layout NHWC
Multiple models (one batch size each), precisions and layouts run sequentially and produce one JSON document:
python3 test/bench/pytorch/train.py --model alexnet vgg16 --batch 128 64 --precision tf32 float32 --layout NHWC NCHW
"""

import argparse
import gc
import statistics
import sys
import time

import torch
from document import print_document
from networks import LEARNING_RATE, build
from torch import nn


def options_parser(description):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--model", required=True, nargs="+", choices=sorted(LEARNING_RATE))
    parser.add_argument("--batch", type=int, required=True, nargs="+", help="one for each model")
    parser.add_argument("--precision", default=["float32"], nargs="+", choices=["float32", "tf32"])
    parser.add_argument("--layout", default=["NCHW"], nargs="+", choices=["NCHW", "NHWC"])
    parser.add_argument("--device", default="cuda", choices=["cuda", "cpu"])
    parser.add_argument("--image-size", type=int, default=224)
    parser.add_argument("--classes", type=int, default=1000)
    parser.add_argument("--warm-up", type=int, default=10, help="untimed steps, at least 5")
    parser.add_argument("--steps", type=int, default=20, help="steps per timing window")
    parser.add_argument("--windows", type=int, default=3)
    parser.add_argument("--exact-padding", action="store_true", help="pad exactly like the built-in program")
    return parser


def checked(parser):
    options = parser.parse_args()
    if len(options.batch) != len(options.model):
        parser.error(f"--batch: {len(options.batch)} for {len(options.model)} models; give one for each")
    if options.warm_up < 5 or options.steps < 1 or options.windows < 1 or min(options.batch) < 1:
        parser.error("--warm-up must be at least 5; --steps, --windows and --batch must be at least 1")
    if options.device == "cuda" and not torch.cuda.is_available():
        parser.error("PyTorch found no GPU; use --device cpu")
    if options.device == "cpu" and "tf32" in options.precision:
        parser.error("tf32 requires a GPU; use --precision float32")
    return options


def set_precision(precision):
    is_tf32 = precision == "tf32"
    torch.backends.cuda.matmul.allow_tf32 = is_tf32
    torch.backends.cudnn.allow_tf32 = is_tf32
    torch.backends.cudnn.benchmark = True


def training_step(options, device, fused, wrap=lambda network: network):
    """Returns a function that runs one step on a device-resident batch and returns the loss tensor."""
    torch.manual_seed(42)
    layout = torch.channels_last if options.layout == "NHWC" else torch.contiguous_format
    network = build(options.model, options.image_size, options.classes, options.exact_padding)
    network = network.to(device=device, memory_format=layout).train()
    network = wrap(network)
    shape = (options.batch, 3, options.image_size, options.image_size)
    x = torch.randn(shape, device=device).to(memory_format=layout)
    y = torch.randint(options.classes, (options.batch,), device=device)
    criterion = nn.CrossEntropyLoss()
    chosen = {"fused": True} if fused else {}  # PyTorch defaults to foreach on a GPU
    optimizer = torch.optim.SGD(network.parameters(), lr=LEARNING_RATE[options.model], momentum=0.9, **chosen)

    def step():
        optimizer.zero_grad(set_to_none=True)
        loss = criterion(network(x), y)
        loss.backward()
        optimizer.step()
        return loss.detach()

    return step


def window(step, steps, device):
    """Returns the mean wall time per step, synchronizing only at the end, and each step's device time, in seconds."""
    if device.type == "cpu":
        marks = [time.perf_counter()]
        for _ in range(steps):
            step()
            marks.append(time.perf_counter())
        return (marks[-1] - marks[0]) / steps, [b - a for a, b in zip(marks, marks[1:])]
    events = [torch.cuda.Event(enable_timing=True) for _ in range(steps + 1)]
    torch.cuda.synchronize()
    started = time.perf_counter()
    events[0].record()
    for event in events[1:]:
        step()
        event.record()
    torch.cuda.synchronize()
    seconds = (time.perf_counter() - started) / steps
    return seconds, [a.elapsed_time(b) / 1000 for a, b in zip(events, events[1:])]


def measure(options, device, fused):
    is_gpu = device.type == "cuda"
    gc.collect()  # free the previous network
    if is_gpu:
        torch.cuda.empty_cache()
    step = training_step(options, device, fused)
    first = [step() for _ in range(options.warm_up)]
    if is_gpu:
        torch.cuda.synchronize()
        torch.cuda.reset_peak_memory_stats()
    windows = [window(step, options.steps, device) for _ in range(options.windows)]
    step_seconds = statistics.median(seconds for _, steps in windows for seconds in steps)
    window_seconds = statistics.median(seconds for seconds, _ in windows)
    return {
        "model": options.model,
        "batch": options.batch,
        "imageSize": options.image_size,
        "worldSize": 1,
        "engine": "pytorch",
        "variant": "fused" if fused else "default",
        "device": "gpu" if is_gpu else "cpu",
        "precision": options.precision,
        "layout": options.layout,
        "padding": "exact" if options.exact_padding else "symmetric",
        "optimizer": "momentum",
        "residentBatch": True,
        "stepSeconds": step_seconds,
        "windowSeconds": window_seconds,
        "samplesPerSecond": options.batch / window_seconds,
        "predictedPeakBytes": None,
        "measuredPeakBytes": None,
        "allocatorPeakBytes": torch.cuda.max_memory_allocated() if is_gpu else None,
        "allocatorReservedBytes": torch.cuda.max_memory_reserved() if is_gpu else None,
        "reservedPeakBytes": torch.cuda.max_memory_reserved() if is_gpu else None,
        "firstLosses": [float(loss) for loss in first[:5]],
        "loss": float(step()),
    }


def runs(options):
    """Yields the options for each combination of model, precision and layout."""
    for model, batch in zip(options.model, options.batch):
        for precision in options.precision:
            for layout in options.layout:
                one = {"model": model, "batch": batch, "precision": precision, "layout": layout}
                yield argparse.Namespace(**(vars(options) | one))


def measured(one, device, fused):
    result = measure(one, device, fused)
    labels = [one.model, one.batch, one.precision, one.layout, result["variant"]]
    print(*labels, f"{1000 * result['windowSeconds']:.2f} ms per step", file=sys.stderr, flush=True)
    return result


def main():
    options = checked(options_parser(__doc__))
    device = torch.device(options.device)
    results = []
    for one in runs(options):
        set_precision(one.precision)
        results += [measured(one, device, fused) for fused in (False, True)]
    settings = {
        "model": options.model,
        "batch": options.batch,
        "imageSize": options.image_size,
        "classes": options.classes,
        "warmUpSteps": options.warm_up,
        "windows": options.windows,
        "cudnnBenchmark": True,
    }
    print_document("train", settings, device, options.steps, results)


if __name__ == "__main__":
    main()
