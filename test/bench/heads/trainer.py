"""The peer of `npm run bench -- heads`. It reads a job from stdin, and prints its CPU time at the end of each step."""

import json
import sys
import time

import datasets
import peft
import torch
import transformers
import trl

job = json.load(sys.stdin)
seconds = []


class Clock(transformers.TrainerCallback):
    def on_step_end(self, *args, **kwargs):
        seconds.append(time.process_time())


is_reward = job["problemType"] == "reward"
tokenizer = transformers.AutoTokenizer.from_pretrained(job["model"])
config = transformers.AutoConfig.from_pretrained(job["model"], num_labels=job["outputs"])
config.problem_type = None if is_reward else job["problemType"]
# Hayate's built-in programs have no dropout of attention weights by default, so the peer is spared it too.
config.attention_dropout = config.attention_probs_dropout_prob = 0.0
model = transformers.AutoModelForSequenceClassification.from_pretrained(
    job["model"], config=config, dtype=torch.float32
)
if job["hasLora"]:
    model = peft.get_peft_model(model, peft.LoraConfig(task_type="SEQ_CLS"))

settings = {"max_steps": job["steps"], "per_device_train_batch_size": round(job["rowsPerStep"]), "use_cpu": True}
settings |= {
    "bf16": False,
    "gradient_checkpointing": False,
    "report_to": "none",
    "save_strategy": "no",
    "disable_tqdm": True,
}
common = {"processing_class": tokenizer, "callbacks": [Clock()]}
if is_reward:
    args = trl.RewardConfig("trainer", **settings, pad_to_multiple_of=None)
    trainer = trl.RewardTrainer(model, args, train_dataset=datasets.Dataset.from_list(job["rows"]), **common)
else:

    def as_label(target):
        return target if job["problemType"].startswith("single") else torch.tensor(target).float().tolist()

    rows = zip(job["rows"], job["targets"], strict=True)
    data = [dict(tokenizer(row["text"], row.get("second")), labels=as_label(target)) for row, target in rows]
    trainer = transformers.Trainer(
        model, transformers.TrainingArguments("trainer", **settings), train_dataset=data, **common
    )
trainer.train()
print(json.dumps(seconds))
