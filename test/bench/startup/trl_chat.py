"""README's chat example with TRL's SFTTrainer, for `npm run bench -- startup`. Usage: python trl_chat.py CHATS.jsonl

It does about the same work as Hayate's two workers together: 11 steps on two samples of 128 tokens, and before and
after them a validation on two samples and three greedy completions.
"""

import json
import sys

import datasets
import peft
import torch
import transformers
import trl

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"

chats = [json.loads(line) for line in open(sys.argv[1])]
held_out = chats[-3:]
tokenizer = transformers.AutoTokenizer.from_pretrained(MODEL)
settings = trl.SFTConfig(
    "adapter", max_steps=11, per_device_train_batch_size=2, max_length=128, pad_to_multiple_of=128, learning_rate=3e-3,
    use_cpu=True, bf16=False, gradient_checkpointing=False, report_to=[], disable_tqdm=True,
)  # fmt: skip
trainer = trl.SFTTrainer(
    transformers.AutoModelForCausalLM.from_pretrained(MODEL, dtype=torch.float32),
    settings,
    train_dataset=datasets.Dataset.from_list(chats[:-3]),
    eval_dataset=datasets.Dataset.from_list(held_out[:2]),
    peft_config=peft.LoraConfig(r=8, target_modules="all-linear"),
)


def validate():
    trainer.evaluate()
    for chat in held_out:
        inputs = tokenizer.apply_chat_template(chat["messages"][:-1], add_generation_prompt=True, return_tensors="pt")
        trainer.model.generate(**inputs, do_sample=False, max_new_tokens=24)


validate()
trainer.train()
validate()
trainer.save_model()
