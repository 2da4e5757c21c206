"""The transformers side of `npm run bench -- chat`.

chat_model.py DEVICE create FOLDER CHATS  saves random bfloat16 weights for its config.json, and prints their loss
chat_model.py DEVICE loss FOLDER CHATS    prints the loss, and fails unless all weights load

CHATS is a JSONL file of chats with one question and one answer. The loss is the mean over the tokens of all answers.
"""

import json
import sys

import torch
import transformers

device, command, folder, chats = sys.argv[1:]
if command == "create":
    config = transformers.AutoConfig.from_pretrained(folder)
    with torch.device(device):
        model = transformers.AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16)
    model.save_pretrained(folder, max_shard_size="4GB")
else:
    model, info = transformers.AutoModelForCausalLM.from_pretrained(folder, dtype="auto", output_loading_info=True)
    assert not any(info.values()), info
    model.to(device)
tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_file=f"{folder}/tokenizer.json")
tokenizer.chat_template = open(f"{folder}/chat_template.jinja").read()


def tokens_of(messages):
    text = tokenizer.apply_chat_template(messages, tokenize=False)
    return tokenizer(text, add_special_tokens=False, return_tensors="pt").input_ids[0].to(device)


losses = []
for line in open(chats):
    messages = json.loads(line)["messages"]
    ids = tokens_of(messages)
    first_of_answer = len(tokens_of(messages[:1]))
    with torch.no_grad():
        logits = model(ids[None]).logits[0, first_of_answer - 1 : -1].float()
    losses.append(torch.nn.functional.cross_entropy(logits, ids[first_of_answer:], reduction="none"))
print(torch.cat(losses).mean().item())
