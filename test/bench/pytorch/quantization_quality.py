"""Whether a model learns as well with `communication.quantization`. Prints one line of JSON for each run.

It fine-tunes all weights of SmolLM2-135M on four simulated pods. The chats ask for sayings by topic, and the answers
are those of Debian's `fortunes` package. The data order decides which chats a run sees, and when.
"""

import argparse
import json
import pathlib
import random
import sys
import time

import torch
import torch._inductor.config
import torch.distributed as dist
import torch.nn.functional as F
import transformers
from quantized_training import QuantizedPods, add_rounded_blocks, power_sgd_state
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks import powerSGD_hook

PODS = 4
BITS = {"int8": 8, "int4": 4}
IGNORED = -100


def read_chats(folder, tokenizer, tokens):
    """Returns shuffled rows of `tokens` ids and labels. Each holds several turns, of which the answers are trained."""
    sayings = [
        (file.stem, " ".join(text.split()))
        for file in sorted(folder.glob("*.u8"))
        if file.stem != "ascii-art"
        for text in file.read_text(errors="replace").split("\n%\n")
    ]
    sayings = sorted((topic, text) for text, topic in {text: topic for topic, text in sayings}.items() if text)
    random.Random(0).shuffle(sayings)
    rows = []
    ids = []
    labels = []
    for topic, text in sayings:
        question = tokenizer.encode(f"<|im_start|>user\nA saying on {topic}?<|im_end|>\n<|im_start|>assistant\n")
        answer = tokenizer.encode(f"{text}<|im_end|>")
        separator = tokenizer.encode("\n")
        ids += question + answer + separator
        labels += [IGNORED] * len(question) + answer + [IGNORED] * len(separator)
        if len(ids) > tokens:
            rows.append((ids[:tokens], labels[1 : tokens + 1]))
            ids = []
            labels = []
    return torch.tensor(rows)


class SummedLoss(nn.Module):
    """The cross-entropy of rows of shape [rows, 2, tokens], summed over the trained tokens."""

    def __init__(self, model):
        super().__init__()
        self.model = model

    def forward(self, rows):
        ids, labels = rows.unbind(1)
        hidden = self.model.model(ids, use_cache=False).last_hidden_state
        is_trained = labels != IGNORED
        return F.cross_entropy(self.model.lm_head(hidden[is_trained]), labels[is_trained], reduction="sum")


def trained_tokens(rows):
    return int((rows[:, 1] != IGNORED).sum())


@torch.no_grad()
def validation_loss(summed_loss, rows):
    return sum(float(summed_loss(batch)) for batch in rows.split(4)) / trained_tokens(rows)


def with_power_sgd(module):
    """PyTorch's own hook. PowerSGD is linear, so one rank with the whole batch computes what four would."""
    if not dist.is_initialized():
        dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    replica = nn.parallel.DistributedDataParallel(module, gradient_as_bucket_view=True)
    replica.register_comm_hook(power_sgd_state(), powerSGD_hook.powerSGD_hook)
    return replica


def train(summed_loss, scheme, batches, learning_rate):
    model = summed_loss.model
    pods = None
    if scheme in BITS:
        pods = QuantizedPods(model, PODS, BITS[scheme], kernel=torch.compile(add_rounded_blocks, dynamic=False))
    replica = with_power_sgd(summed_loss) if scheme == "powersgd" else summed_loss
    matrices = [weight for weight in model.parameters() if weight.dim() > 1]
    vectors = [weight for weight in model.parameters() if weight.dim() == 1]
    groups = [{"params": matrices, "weight_decay": 0.01}, {"params": vectors, "weight_decay": 0}]
    optimizer = torch.optim.AdamW(groups, lr=learning_rate, fused=True)
    schedule = transformers.get_linear_schedule_with_warmup(optimizer, len(batches) // 10, len(batches))
    started = time.process_time()
    for update, batch in enumerate(batches, 1):
        count = trained_tokens(batch)
        if pods is None:
            optimizer.zero_grad()
            (replica(batch) / count).backward()
        else:
            pods.backward(lambda pod: (summed_loss(batch.chunk(PODS)[pod]) / count).backward())
        nn.utils.clip_grad_norm_(model.parameters(), 1)
        if pods is None:
            optimizer.step()
        else:
            pods.step(optimizer)
        schedule.step()
        print(f"{scheme}: update {update} of {len(batches)}, {time.process_time() - started:.0f} s", file=sys.stderr)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--fortunes", type=pathlib.Path, default="/usr/share/games/fortunes")
    parser.add_argument(
        "--runs",
        default="untrained:0,exact:1,int4:1,exact:2,int4:2,int8:1,int8:2,powersgd:1",
        help="pairs of a scheme and the seed of its data order",
    )
    parser.add_argument("--updates", type=int, default=100)
    parser.add_argument("--tokens", type=int, default=128, help="of each pod and update")
    parser.add_argument("--validation-rows", type=int, default=128)
    parser.add_argument("--learning-rate", type=float, default=1e-4)
    options = parser.parse_args()
    if not any(options.fortunes.glob("*.u8")):
        parser.error(f"{options.fortunes} has no fortunes; install Debian's package `fortunes`, or set --fortunes")
    torch._dynamo.config.recompile_limit = 64
    # The compiler would otherwise drop the rounding of the scales to bfloat16.
    torch._inductor.config.emulate_precision_casts = True
    rows = read_chats(options.fortunes, transformers.AutoTokenizer.from_pretrained(options.model), options.tokens)
    validation = rows[: options.validation_rows]
    training = rows[options.validation_rows :]
    for run in options.runs.split(","):
        scheme, order = run.split(":")
        if scheme not in ("untrained", "exact", "powersgd", *BITS):
            parser.error(f"--runs: there is no scheme {scheme}")
        summed_loss = SummedLoss(transformers.AutoModelForCausalLM.from_pretrained(options.model, dtype=torch.float32))
        shuffled = torch.randperm(len(training), generator=torch.Generator().manual_seed(int(order)))
        if scheme != "untrained":
            train(summed_loss, scheme, training[shuffled].split(PODS)[: options.updates], options.learning_rate)
        loss = validation_loss(summed_loss, validation)
        result = {"scheme": scheme, "order": int(order), "loss": loss, "validationTokens": trained_tokens(validation)}
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main()
