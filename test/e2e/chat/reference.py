"""References for chat.test.ts. Each command reads JSON from the standard input and prints JSON.

reference.py train     the validation loss of TRL's SFTTrainer before and after training with the same recipe
reference.py evaluate  the loss of transformers on the answers of some chats, and the imbalance of its experts
reference.py generate  the prompt tokens and the greedy answers of transformers
reference.py margins   DPO's mean reward margin of an adapter, and of its merged export
"""

import datetime
import json
import re
import sys
import tempfile

import datasets
import peft
import torch
import transformers
import trl
from safetensors.torch import load_file


def load(name):
    model = transformers.AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32)
    return model, transformers.AutoTokenizer.from_pretrained(name)


def with_generation_tags(template):
    """assistant_only_loss needs them, and the template of SmolLM2 has none."""
    turn = "{{'<|im_start|>' + message['role'] + '\n' + message['content'] + '<|im_end|>' + '\n'}}"
    assert turn in template
    answer = "{{'<|im_start|>assistant\n'}}{% generation %}{{message['content'] + '<|im_end|>\n'}}{% endgeneration %}"
    return template.replace(turn, "{% if message['role'] == 'assistant' %}" + answer + "{% else %}" + turn + "{% endif %}")


def train(parameters, batches, held_out, adapter):
    """A batch lists the token ids of its rows, without their last one. TRL tokenizes and labels the rows itself.

    The matrices A start as in `adapter`, or at random if that is None.
    """
    model, tokenizer = load(parameters["model"])
    tokenizer.chat_template = with_generation_tags(tokenizer.chat_template)
    rows = [json.loads(line) for line in open(parameters["data"])]
    lora = peft.LoraConfig(
        r=parameters["lora"]["rank"], lora_alpha=parameters["lora"]["rank"], task_type="CAUSAL_LM",
        target_modules=parameters["lora"]["targetModules"],
    )  # fmt: skip

    class Trainer(trl.SFTTrainer):
        def get_train_dataloader(self):
            index = {tuple(row["input_ids"][:-1]): at for at, row in enumerate(self.train_dataset)}
            order = [[index[tuple(ids)] for ids in batch] for batch in batches]
            return torch.utils.data.DataLoader(self.train_dataset, batch_sampler=order, collate_fn=self.data_collator)

    with tempfile.TemporaryDirectory() as folder:
        args = trl.SFTConfig(
            folder, max_steps=len(batches), learning_rate=parameters["learningRate"], assistant_only_loss=True,
            use_cpu=True, bf16=False, gradient_checkpointing=False, save_strategy="no", report_to=[], disable_tqdm=True,
        )  # fmt: skip
        training = datasets.Dataset.from_list([row for at, row in enumerate(rows) if at not in held_out])
        validation = datasets.Dataset.from_list([rows[at] for at in held_out])
        transformers.set_seed(0)
        trainer = Trainer(
            model, args, train_dataset=training, eval_dataset=validation, processing_class=tokenizer, peft_config=lora
        )
        for key, values in (load_file(adapter) if adapter else {}).items():
            if "lora_A" in key:
                trainer.model.get_parameter(key.replace(".weight", ".default.weight")).data.copy_(values)
        before = trainer.evaluate()["eval_loss"]
        trainer.train()
        return {"before": before, "after": trainer.evaluate()["eval_loss"]}


@torch.no_grad()
def evaluate(name, chats):
    """An answer is what its turn adds to the prompt, with the line break after the token that ends it."""
    model, tokenizer = load(name)
    losses, counts = [], 0
    has_experts = getattr(model.config, "num_local_experts", 0) > 0
    # Granite's system prompt has the date, which Hayate fixes.
    fixed_date = lambda call: repr(datetime.date(2024, 7, 26).strftime(call[1]))
    tokenizer.chat_template = re.sub(r"strftime_now\('(.*?)'\)", fixed_date, tokenizer.chat_template)
    for chat in chats:
        encode = lambda length, **options: tokenizer.apply_chat_template(chat[:length], **options)["input_ids"]
        answers = [at for at, message in enumerate(chat) if message["role"] == "assistant"]
        ids = encode(len(chat))
        spans = [range(len(encode(at, add_generation_prompt=True)), len(encode(at + 1))) for at in answers]
        trained = [at for span in spans for at in span]
        output = model(torch.tensor([ids[: trained[-1]]]), output_router_logits=has_experts)
        losses += [-output.logits[0, at - 1].log_softmax(-1)[ids[at]].item() for at in trained]
        if has_experts:
            chosen = torch.stack(output.router_logits).topk(model.config.num_experts_per_tok).indices
            counts += torch.nn.functional.one_hot(chosen, model.config.num_local_experts).sum((1, 2)).float()
    imbalance = (counts.amax(1) / counts.mean(1)).mean().item() if has_experts else None
    return {"loss": sum(losses) / len(losses), "imbalance": imbalance}


def generate(folder, prompts):
    model, tokenizer = load(folder)

    def answer(prompt):
        chat = [{"role": "user", "content": prompt}]
        inputs = tokenizer.apply_chat_template(chat, add_generation_prompt=True, return_tensors="pt")
        tokens = inputs["input_ids"][0].tolist()
        generated = model.generate(**inputs, do_sample=False, max_new_tokens=32)[0, len(tokens) :]
        return {"tokens": tokens, "answer": tokenizer.decode(generated, skip_special_tokens=True)}

    return [answer(prompt) for prompt in prompts]


@torch.no_grad()
def margins(data, reference, adapter, merged):
    tokenizer = transformers.AutoTokenizer.from_pretrained(merged)
    pairs = [json.loads(line) for line in open(data)]

    def mean_gap(folder):
        model = load(folder)[0]

        def log_probability(prompt, answer):
            start = len(tokenizer.apply_chat_template(prompt, add_generation_prompt=True)["input_ids"])
            ids = torch.tensor(tokenizer.apply_chat_template(prompt + answer)["input_ids"])
            logits = model(ids[None]).logits[0, start - 1 : -1]
            return -torch.nn.functional.cross_entropy(logits, ids[start:], reduction="sum").item()

        gaps = [log_probability(p["prompt"], p["chosen"]) - log_probability(p["prompt"], p["rejected"]) for p in pairs]
        return sum(gaps) / len(gaps)

    beta = 0.1
    before = mean_gap(reference)
    return {"adapter": beta * (mean_gap(adapter) - before), "merged": beta * (mean_gap(merged) - before)}


if __name__ == "__main__":
    commands = {"train": train, "evaluate": evaluate, "generate": generate, "margins": margins}
    print(json.dumps(commands[sys.argv[1]](**json.load(sys.stdin))))
