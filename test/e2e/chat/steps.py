"""The reference for steps.test.ts. Reads JSON from the standard input, and prints the loss and rate of each step."""

import json
import sys
import tempfile

import datasets
import torch
import transformers
import trl


def train(model, rows, learning_rate):
    """`rows` lists the rows in the order in which they are trained."""
    with tempfile.TemporaryDirectory() as folder:
        args = trl.SFTConfig(
            folder, per_device_train_batch_size=1, gradient_accumulation_steps=4, max_steps=12, warmup_steps=3,
            learning_rate=learning_rate, train_sampling_strategy="sequential", logging_steps=1, use_cpu=True,
            bf16=False, gradient_checkpointing=False, save_strategy="no", report_to=[], disable_tqdm=True,
        )  # fmt: skip
        trainer = trl.SFTTrainer(
            transformers.AutoModelForCausalLM.from_pretrained(model, dtype=torch.float32),
            args,
            train_dataset=datasets.Dataset.from_list(rows),
            processing_class=transformers.AutoTokenizer.from_pretrained(model),
        )
        trainer.train()
    return [{"loss": log["loss"], "rate": log["learning_rate"]} for log in trainer.state.log_history if "loss" in log]


if __name__ == "__main__":
    print(json.dumps(train(**json.load(sys.stdin))))
