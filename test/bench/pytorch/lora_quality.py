"""The transformers side of `npm run bench -- lora-quality`.

lora_quality.py MODEL data              writes train.jsonl and test.jsonl from the source of Python's standard library
lora_quality.py MODEL loss [ADAPTER]    prints the published model's loss on test.jsonl in float32, with the adapter
"""

import json
import random
import sys
import sysconfig
from pathlib import Path

import peft
import torch
import transformers

# With the token that ends it, a row fits into a sample of 128.
ROW_TOKENS, TEST_ROWS, TRAIN_ROWS = 120, 64, 640


def write_data(tokenizer):
    files = sorted(Path(sysconfig.get_path("stdlib")).glob("[a-d]*.py"))
    ids = [token for file in files for token in tokenizer.encode(file.read_text(encoding="utf-8"))]
    starts = random.Random(0).sample(range(0, len(ids) - ROW_TOKENS, ROW_TOKENS), TEST_ROWS + TRAIN_ROWS)
    rows = [json.dumps({"text": tokenizer.decode(ids[start : start + ROW_TOKENS])}) + "\n" for start in starts]
    Path("test.jsonl").write_text("".join(rows[:TEST_ROWS]))
    Path("train.jsonl").write_text("".join(rows[TEST_ROWS:]))


@torch.no_grad()
def mean_loss(model, tokenizer):
    losses = []
    for line in Path("test.jsonl").read_text().splitlines():
        ids = tokenizer(json.loads(line)["text"], return_tensors="pt").input_ids.to(model.device)
        losses.append(torch.nn.functional.cross_entropy(model(ids).logits[0, :-1], ids[0, 1:], reduction="none"))
    return torch.cat(losses).mean().item()


def main(name, command, adapter=None):
    tokenizer = transformers.AutoTokenizer.from_pretrained(name)
    if command == "data":
        return write_data(tokenizer)
    model = transformers.AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32)
    if adapter is not None:
        model = peft.PeftModel.from_pretrained(model, adapter)
    print(mean_loss(model.to("cuda" if torch.cuda.is_available() else "cpu").eval(), tokenizer))


if __name__ == "__main__":
    main(*sys.argv[1:])
