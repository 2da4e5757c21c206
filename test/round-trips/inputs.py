"""Writes the files of a case with transformers, PEFT and TRL. random-case.ts describes the fields of a case."""

import copy
import functools
import json
import random
import re
import shutil
import string
import sys
from pathlib import Path

import datasets
import peft
import tokenizers
import torch
import transformers
import trl

sys.path.append(str(Path(__file__).parents[2] / "worker/models/hugging-face/testing"))
from quantized_files import dequantizing_config, quantize
from reference import tiny_models

VISION = re.compile("visual|vision|multi_modal_projector|embed_audio")
NEW_TOKENS = ["<a>", "<b>"]
# Tokens that the stages add. Until then, each is three characters.
STAGE_TOKENS = ["<c>", "<d>"]


def base_tokenizer():
    vocabulary = ["<eos>", *string.ascii_lowercase, *"<>:Ġ"]
    tokenizer = tokenizers.Tokenizer(tokenizers.models.BPE({token: at for at, token in enumerate(vocabulary)}, []))
    tokenizer.pre_tokenizer = tokenizers.pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.decoder = tokenizers.decoders.ByteLevel()
    special = {"eos_token": "<eos>", "pad_token": "<eos>", "unk_token": "<eos>"}
    return transformers.TokenizersBackend(tokenizer_object=tokenizer, **special)


def write_data(folder, seed):
    """Every token is both an input and a label, so that each row of both tables counts."""
    letters = random.Random(seed).sample(string.ascii_lowercase, 26)
    rows = []
    for at, token in enumerate(NEW_TOKENS + STAGE_TOKENS):
        word = "".join(letters[at::4])
        rows.append({"prompt": f"{word[-2:]}:", "completion": f"{word[:2]}{token}{word[2:4]} <:>{word[4:]}"})
    (folder / "data.jsonl").write_text("".join(f"{json.dumps(row)}\n" for row in rows))


def read_data(folder):
    return [json.loads(line) for line in (folder / "data.jsonl").read_text().splitlines()]


@functools.cache
def tiny_configs():
    """The configs of the fixtures, the text models of the multimodal ones, and a vision tower for Gemma 4."""
    configs = {name: model.config for name, model in tiny_models()}
    for text, wrapper in {"ministral3": "mistral3", "qwen3_5_moe_text": "qwen3_5_moe", "gemma4_text": "gemma4"}.items():
        configs[text] = copy.deepcopy(configs[wrapper].text_config)
    sizes = {"hidden_size": 8, "intermediate_size": 4, "num_hidden_layers": 1, "head_dim": 4, "patch_size": 2}
    heads = {"num_attention_heads": 2, "num_key_value_heads": 2}
    # The bounds of the clipped modules are infinite.
    vision = transformers.Gemma4VisionConfig(**sizes, **heads, position_embedding_size=4, use_clipped_linears=True)
    configs["gemma4"].vision_config = vision
    return configs


def auto_class(config):
    is_multimodal = config.get_text_config() is not config
    return transformers.AutoModelForImageTextToText if is_multimodal else transformers.AutoModelForCausalLM


def load_whole(folder, dtype=torch.float32):
    """Fails unless the files have exactly the tensors of the model."""
    config = dequantizing_config(folder)
    model_class = auto_class(config)
    # The grouped matmul of PyTorch needs aligned sizes.
    options = {"config": config, "dtype": dtype, "experts_implementation": "eager", "output_loading_info": True}
    model, problems = model_class.from_pretrained(str(folder), **options)
    assert not any(problems.values()), f"transformers reports {problems}"
    # transformers leaves differing tables untied, and asks the user to correct the config. Otherwise, resizing would
    # replace the head with the embedding.
    if model.get_input_embeddings().weight is not model.get_output_embeddings().weight:
        model.config.tie_word_embeddings = model.config.get_text_config().tie_word_embeddings = False
    return model.eval()


@torch.no_grad()
def add_noise(tensor, scale=0.2):
    tensor += scale * torch.randn_like(tensor)


@torch.no_grad()
def random_model(base, rows):
    config = copy.deepcopy(tiny_configs()[base["architecture"]])
    text = config.get_text_config()
    text.vocab_size = rows
    if hasattr(text, "vocab_size_per_layer_input"):
        text.vocab_size_per_layer_input = rows
    if "head_dim" in text.to_dict():
        text.hidden_size = base["hiddenSize"]
    if base.get("quantization") == "mxfp4":
        text.intermediate_size = 96
    config.tie_word_embeddings = text.tie_word_embeddings = base["head"] == "tied"
    model = auto_class(config).from_config(config, dtype=torch.float32, experts_implementation="eager")
    # Biases of 0 and scales of 1 would hide a swapped weight.
    for weight in model.state_dict().values():
        if weight.is_floating_point():
            add_noise(weight)
    return model


def write_base(folder, base):
    tokenizer = base_tokenizer()
    model = random_model(base, len(tokenizer) + base["spareRows"])
    if base["writer"] == "trl":
        trainer = sft_trainer(folder, model, tokenizer)
        trainer.train()

    embedding, head = model.get_input_embeddings().weight, model.get_output_embeddings().weight
    if base["head"] not in ("tied", "untied"):
        head.data.copy_(embedding)
    if base["head"] == "differingCopy":
        add_noise(head.data[len(tokenizer) - 1 :], 1)
    model.to(getattr(torch, base["dtype"]))

    if base["writer"] == "trl":
        trainer.save_model(str(folder / "base"))
    else:
        omitted = embedding if base["head"] == "storedAlone" else None
        weights = {key: each.data for key, each in model.state_dict(keep_vars=True).items() if each is not omitted}
        options = {"max_shard_size": "3KB" if base["isSharded"] else "1GB"}
        options["save_original_format"] = base["hasOriginalFormat"]
        model.save_pretrained(folder / "base", state_dict=weights, **options)
        tokenizer.save_pretrained(folder / "base")

    config = json.loads((folder / "base/config.json").read_text())
    for part in (config, config.get("text_config", {})):
        part |= {"tie_word_embeddings": base["head"] != "untied", "dtype": base["configDtype"]}
    (folder / "base/config.json").write_text(json.dumps(config))
    if "quantization" in base:
        quantize(folder / "base", base["quantization"])


def sft_trainer(folder, model, tokenizer, peft_config=None, **options):
    on_cpu = {"use_cpu": True, "bf16": False, "gradient_checkpointing": False, "loss_type": "nll"}
    quiet = {"report_to": "none", "save_strategy": "no", "disable_tqdm": True}
    args = trl.SFTConfig(str(folder / "trainer"), max_steps=2, learning_rate=0.01, **on_cpu, **quiet, **options)
    data = datasets.Dataset.from_list(read_data(folder))
    return trl.SFTTrainer(model, args, train_dataset=data, processing_class=tokenizer, peft_config=peft_config)


def write_chat_tokenizer(folder):
    tokenizer = base_tokenizer()
    tokenizer.add_special_tokens({"extra_special_tokens": NEW_TOKENS[:1], "eos_token": NEW_TOKENS[1]})
    tokenizer.chat_template = "{% for message in messages %}<a>{{ message.role }}:{{ message.content }}<b>{% endfor %}"
    tokenizer.save_pretrained(folder)
    return str(folder)


def change_trainable_weights(model, changes_vision):
    for name, weight in model.named_parameters():
        if weight.requires_grad and (changes_vision or not VISION.search(name)):
            add_noise(weight)


def write_adapter(folder, base, adapter):
    output = folder / "adapter"
    source = shutil.copytree(folder / "base", output) if adapter["sharesFolder"] else folder / "base"
    model = load_whole(source, torch.float32 if adapter["isFloat32"] else getattr(torch, base["dtype"]))
    tokenizer = transformers.AutoTokenizer.from_pretrained(source)
    if adapter["newTokens"] != "none":
        tokenizer.add_tokens(NEW_TOKENS)
    if adapter["newTokens"].startswith("resized"):
        multiple = 16 if adapter["newTokens"] == "resizedToMultiple" else None
        model.resize_token_embeddings(len(tokenizer), pad_to_multiple_of=multiple, mean_resizing=False)
    if adapter["savesTables"]:
        add_noise(model.get_input_embeddings().weight)
        add_noise(model.get_output_embeddings().weight)

    config = peft.LoraConfig(task_type="CAUSAL_LM", **adapter["settings"])
    if adapter["writer"] == "peft":
        model = peft.get_peft_model(model, config)
        change_trainable_weights(model, adapter["changesVision"])
        model.save_pretrained(output, save_embedding_layers=adapter["savesTables"] or "auto")
        if adapter["newTokens"] != "none":
            tokenizer.save_pretrained(output)
    else:
        has_template = adapter["writer"] == "trlWithChatTemplate"
        template = write_chat_tokenizer(folder / "trainer/template") if has_template else None
        trainer = sft_trainer(folder, model, tokenizer, config, chat_template_path=template)
        change_trainable_weights(trainer.model, adapter["changesVision"])
        trainer.train()
        trainer.save_model(str(output))


def write_case(case, folder):
    # The first call takes random numbers, and a case must not depend on its place in a run.
    tiny_configs()
    transformers.set_seed(case["seed"])
    write_data(folder, case["seed"])
    write_base(folder, case["base"])
    if "adapter" in case:
        write_adapter(folder, case["base"], case["adapter"])
    shutil.rmtree(folder / "trainer", ignore_errors=True)
