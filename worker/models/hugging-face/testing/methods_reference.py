"""Writes the references for DPO, text classification and NF4 on the small checkpoints. Needs trl and bitsandbytes."""

import json
import tempfile
from pathlib import Path

import bitsandbytes
import torch
import transformers
import trl
from datasets import Dataset
from safetensors.torch import save_file

FIXTURES = Path(__file__).parent / "fixtures"
TEMPLATE = "{% for m in messages %}{{ m.role[0] }}-{{ m.content }}.{% endfor %}{% if add_generation_prompt %}a-{% endif %}"
STEPS, LEARNING_RATE = 4, 0.003


def tokenizer():
    file = str(FIXTURES / "llama3/tokenizer.json")
    return transformers.PreTrainedTokenizerFast(tokenizer_file=file, eos_token="<eos>", pad_token="<eos>")


def arguments(kind, folder, **more):
    return kind(
        folder, max_steps=STEPS, learning_rate=LEARNING_RATE, per_device_train_batch_size=2, logging_steps=1,
        use_cpu=True, bf16=False, save_strategy="no", report_to=[], disable_tqdm=True, **more,
    )  # fmt: skip


def losses(trainer):
    trainer.train()
    return [entry["loss"] for entry in trainer.state.log_history if "loss" in entry]


def dpo(rows):
    load = lambda: transformers.AutoModelForCausalLM.from_pretrained(FIXTURES / "llama3", dtype=torch.float32)
    processor = tokenizer()
    processor.chat_template = TEMPLATE
    with tempfile.TemporaryDirectory() as folder:
        args = arguments(trl.DPOConfig, folder, beta=0.5, gradient_checkpointing=False)
        data = Dataset.from_list(rows)
        trainer = trl.DPOTrainer(load(), load(), args=args, train_dataset=data, processing_class=processor)
        result = {"rows": rows, "losses": losses(trainer)}
        return {**result, "margin": trainer.evaluate(trainer.train_dataset)["eval_rewards/margins"]}


def classification(rows):
    model = transformers.AutoModelForSequenceClassification.from_pretrained(
        FIXTURES / "bert-classifier", hidden_dropout_prob=0, attention_probs_dropout_prob=0
    )
    processor = tokenizer()
    data = Dataset.from_list(rows).map(lambda row: processor(row["text"]))
    with tempfile.TemporaryDirectory() as folder:
        args = arguments(transformers.TrainingArguments, folder)
        trainer = transformers.Trainer(model, args, train_dataset=data, processing_class=processor)
        return {"rows": rows, "losses": losses(trainer)}


def write_nf4(name):
    """The dequantized matrices in the layout of the checkpoint, and the loss of the model with them on one row."""
    config = transformers.BitsAndBytesConfig(load_in_4bit=True, bnb_4bit_quant_type="nf4")
    model = transformers.AutoModelForCausalLM.from_pretrained(
        FIXTURES / name, dtype=torch.float32, quantization_config=config, device_map="cpu"
    )
    tensors = {}
    for key, module in model.named_modules():
        if isinstance(module, bitsandbytes.nn.Linear4bit):
            # On CPUs, version 0.50 takes the wrong scales for rows that are shorter than a block. One row avoids that.
            state = module.weight.quant_state
            shape, state.shape = state.shape, torch.Size([1, state.shape.numel()])
            matrix = bitsandbytes.functional.dequantize_4bit(module.weight.data, state).reshape(shape)
            tensors[f"{key}.weight"] = (matrix.T if name == "gpt2" else matrix).contiguous()
    model = transformers.AutoModelForCausalLM.from_pretrained(FIXTURES / name, dtype=torch.float32)
    model.load_state_dict(tensors, strict=False)
    ids = torch.tensor([tokenizer().encode("good film<eos>")])
    tensors["loss"] = model(ids, labels=ids).loss.detach().reshape(1)
    save_file(tensors, FIXTURES / f"{name}-nf4.reference.safetensors")


def turn(role, content):
    return [{"role": role, "content": content}]


write_nf4("llama3")
write_nf4("gpt2")
PAIRS = [("hi", "yes", "no way"), ("why?", "so", "if")]
chats = [(turn("user", prompt), turn("assistant", a), turn("assistant", b)) for prompt, a, b in PAIRS]
result = {
    "template": TEMPLATE,
    "learningRate": LEARNING_RATE,
    "dpo": {
        "texts": dpo([{"prompt": prompt, "chosen": a, "rejected": b} for prompt, a, b in PAIRS]),
        "texts without a prompt": dpo([{"chosen": f"{p} {a}", "rejected": f"{p} {b}"} for p, a, b in PAIRS]),
        "chats": dpo([{"prompt": prompt, "chosen": a, "rejected": b} for prompt, a, b in chats]),
        "chats without a prompt": dpo([{"chosen": prompt + a, "rejected": prompt + b} for prompt, a, b in chats]),
    },
    "classification": classification([{"text": "good film", "label": 2}, {"text": "bad", "label": 0}]),
}
(FIXTURES / "methods.json").write_text(json.dumps(result) + "\n")
