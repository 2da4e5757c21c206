"""Measures step time and memory in PyTorch, as a baseline for `npm run bench -- train`.

python3 test/bench/pytorch/train.py --model resnet50 --batch 64 --precision tf32 --layout NHWC
python3 test/bench/pytorch/train.py --model gpt2 --batch 8 --precision bfloat16 --mode eager compile graphs
Multiple models (one batch size each), precisions and layouts run sequentially and produce one JSON document:
python3 test/bench/pytorch/train.py --model alexnet vgg16 --batch 128 64 --precision tf32 float32 --layout NHWC NCHW
"""

import argparse
import gc
import json
import statistics
import sys
import time

import torch
from document import print_document
from programs import (
    DEFAULTS,
    build_network,
    build_optimizer,
    checkpoint_blocks,
    loss_function,
    parameter_count,
    random_batch,
    set_precision,
)

# graphs comes last, because a failed capture can leave the stream unusable.
MODES = ["eager", "compile", "graphs"]


def options_parser(description):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--model", required=True, nargs="+", choices=sorted(DEFAULTS))
    parser.add_argument("--batch", type=int, required=True, nargs="+", help="one for each model")
    parser.add_argument("--precision", default=["float32"], nargs="+", choices=["float32", "tf32", "bfloat16"])
    parser.add_argument("--layout", default=["NCHW"], nargs="+", choices=["NCHW", "NHWC"])
    parser.add_argument("--device", default="cuda", choices=["cuda", "cpu"])
    parser.add_argument("--parameters", type=json.loads, default={}, help="parameters of the program, as JSON")
    parser.add_argument("--warm-up", type=int, default=10, help="untimed steps, at least 5")
    parser.add_argument("--steps", type=int, default=20, help="steps per timing window")
    parser.add_argument("--windows", type=int, default=3)
    parser.add_argument("--exact-padding", action="store_true", help="pad exactly like the built-in program")
    parser.add_argument("--checkpointing", action="store_true", help="recompute the activations of every block")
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
    for model in options.model:
        if unknown := options.parameters.keys() - DEFAULTS[model].keys():
            parser.error(f"--parameters: {model} has no {', '.join(unknown)}; it has {', '.join(DEFAULTS[model])}")
    return options


class Training:
    """A network, its optimizer and a device-resident batch. The step functions return the loss tensor."""

    def __init__(self, options, device, fused, wrap=lambda network: network, capturable=False):
        torch.manual_seed(42)
        layout = torch.channels_last if options.layout == "NHWC" else torch.contiguous_format
        self.parameters = DEFAULTS[options.model] | options.parameters
        network = build_network(options.model, self.parameters, device, options.exact_padding)
        if options.checkpointing:
            checkpoint_blocks(network)
        self.network = wrap(network.to(device=device, memory_format=layout))
        self.optimizer = build_optimizer(options.model, self.parameters, self.network, fused, capturable)
        self.batch = random_batch(self.parameters, options.batch, device, layout)
        self.loss = loss_function(self.network, device, options.precision)

    def step(self, compiled_loss=None):
        loss = (compiled_loss or self.loss)(*self.batch)
        loss.backward()
        self.optimizer.step()
        self.optimizer.zero_grad()
        return loss.detach()

    def compiled_step(self):
        torch.compiler.reset()
        loss = torch.compile(self.loss)
        for _ in range(2):
            self.step(loss)
        return lambda: self.step(loss)


def captured(step):
    """Captures a whole step, optimizer included, in one CUDA graph."""
    for _ in range(3):
        step()
    graph = torch.cuda.CUDAGraph()
    with torch.cuda.graph(graph, stream=torch.cuda.current_stream()):
        loss = step()

    def replay():
        graph.replay()
        return loss

    return replay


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


def measure(step, options, device, mode):
    is_gpu = device.type == "cuda"
    gc.collect()
    if is_gpu:
        torch.cuda.empty_cache()
    for _ in range(options.warm_up):
        step()
    if is_gpu:
        torch.cuda.synchronize()
        torch.cuda.reset_peak_memory_stats()
    windows = [window(step, options.steps, device) for _ in range(options.windows)]
    window_seconds = statistics.median(seconds for seconds, _ in windows)
    return {
        "mode": mode,
        "stepSeconds": statistics.median(seconds for _, steps in windows for seconds in steps),
        "windowSeconds": window_seconds,
        "samplesPerSecond": options.batch / window_seconds,
        # A replayed graph allocates nothing, so its activations would be missing from the peak.
        "allocatorPeakBytes": torch.cuda.max_memory_allocated() if is_gpu and mode != "graphs" else None,
        "allocatorReservedBytes": torch.cuda.max_memory_reserved() if is_gpu else None,
        "loss": float(loss) if (loss := step()).isfinite() else None,
    }


def pause(options, device, stage):
    """See test/bench/paused-process.ts."""
    if options.pause:
        if device.type == "cuda":
            torch.cuda.synchronize()
            torch.cuda.empty_cache()  # cuDNN's benchmarks leave workspaces of many GiB
        print(json.dumps({"stage": stage}), flush=True)
        input()


def attempt(label, action):
    """Returns None if a mode fails, so that the others are still measured."""
    try:
        return action()
    except Exception as error:
        print(f"{label} failed: {str(error)[:1000]}", file=sys.stderr, flush=True)
        return None


def measure_modes(options, device, variant):
    """Yields a result for each mode. All modes share one network and one compilation."""
    modes = [mode for mode in MODES if mode in options.mode and (mode != "graphs" or device.type == "cuda")]
    training = Training(options, device, variant == "fused", capturable="graphs" in modes)
    pause(options, device, "built")
    training.step()
    pause(options, device, "autotuned")
    # torch.compile does not trace nn.LSTM, which is already one cuDNN call.
    compiles = modes != ["eager"] and options.model != "lstm"
    compiled = attempt("compile", training.compiled_step) if compiles else None
    pause(options, device, "compiled")
    settings = {
        "model": options.model,
        "batch": options.batch,
        "imageSize": training.parameters.get("imageSize"),
        "trainableParameters": parameter_count(training.network),
        "worldSize": 1,
        "engine": "pytorch",
        "variant": variant,
        "checkpointing": options.checkpointing,
        "device": "gpu" if device.type == "cuda" else "cpu",
        "precision": options.precision,
        "layout": options.layout,
        "padding": "exact" if options.exact_padding else "symmetric",
        "residentBatch": True,
        "predictedPeakBytes": None,
    }
    for mode in modes:
        if mode == "graphs":
            step = attempt(mode, lambda: captured(compiled or training.step))
        else:
            step = compiled if mode == "compile" else training.step
        if result := step and attempt(mode, lambda: measure(step, options, device, mode)):
            labels = [options.model, options.batch, options.precision, options.layout, variant, mode]
            print(*labels, f"{1000 * result['windowSeconds']:.2f} ms per step", file=sys.stderr, flush=True)
            yield settings | result


def runs(options):
    """Yields the options for each combination of model, precision and layout."""
    for model, batch in zip(options.model, options.batch):
        for precision in options.precision:
            for layout in options.layout:
                one = {"model": model, "batch": batch, "precision": precision, "layout": layout}
                yield argparse.Namespace(**(vars(options) | one))


def main():
    parser = options_parser(__doc__)
    parser.add_argument("--mode", default=["eager"], nargs="+", choices=MODES)
    parser.add_argument("--optimizer", default=["default", "fused"], nargs="+", choices=["default", "fused"])
    parser.add_argument("--pause", action="store_true", help="wait for a line on stdin between stages")
    options = checked(parser)
    device = torch.device(options.device)
    if device.type == "cuda":
        torch.cuda.set_stream(torch.cuda.Stream())  # the default stream cannot be captured
    results = []
    for one in runs(options):
        set_precision(one.precision)
        for variant in options.optimizer:
            results += measure_modes(one, device, variant)
    settings = {
        "model": options.model,
        "batch": options.batch,
        "parameters": options.parameters,
        "warmUpSteps": options.warm_up,
        "windows": options.windows,
        "cudnnBenchmark": True,
    }
    print_document("train", settings, device, options.steps, results)


if __name__ == "__main__":
    main()
