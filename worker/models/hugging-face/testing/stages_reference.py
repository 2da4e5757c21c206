"""Makes and loads adapters and models for stages.test.ts. Each line of stdin is a request, and gets a line of JSON."""
import json
import sys

import peft
import safetensors.torch
import torch
import transformers

torch.set_num_threads(1)


def whole_model(folder, **overrides):
    config = transformers.AutoConfig.from_pretrained(folder, **overrides)
    model_class = getattr(transformers, config.architectures[0])
    # The grouped matmul of PyTorch needs aligned sizes.
    return model_class.from_pretrained(folder, config=config, dtype=torch.float32, experts_implementation="eager")


@torch.no_grad()
def logits_of(model, ids):
    return model.eval()(input_ids=torch.tensor(ids).view(2, -1)).logits.flatten().tolist()


def make_adapter(base, folder, settings, ids):
    """Saves an adapter whose weights all differ from their initial values."""
    torch.manual_seed(0)
    model = peft.get_peft_model(whole_model(base), peft.LoraConfig(**settings))
    with torch.no_grad():
        for parameter in model.parameters():
            if parameter.requires_grad:
                parameter.add_(0.2 * torch.randn_like(parameter))
    model.save_pretrained(folder)
    return logits_of(model, ids)


def make_adapter_of_expert_modules(base, folder, names, ids):
    """Saves an adapter as PEFT did with transformers 4, when the router and each expert's projections were modules."""
    torch.manual_seed(0)
    rank = 2
    adapter = {}
    for key, weight in safetensors.torch.load_file(f"{base}/model.safetensors").items():
        module = key.removesuffix(".weight")
        if module.rpartition(".")[2] in names:
            adapter[f"base_model.model.{module}.lora_A.weight"] = 0.2 * torch.randn(rank, weight.shape[1])
            adapter[f"base_model.model.{module}.lora_B.weight"] = 0.2 * torch.randn(weight.shape[0], rank)
    peft.LoraConfig(r=rank, lora_alpha=6, target_modules=names, base_model_name_or_path=base).save_pretrained(folder)
    safetensors.torch.save_file(adapter, f"{folder}/adapter_model.safetensors")
    return logits_of(peft.PeftModel.from_pretrained(whole_model(base), folder), ids)


def load_adapter(folder, ids):
    """As the guide says: the base model grows to the vocabulary that the adapter was trained with."""
    base = whole_model(peft.PeftConfig.from_pretrained(folder).base_model_name_or_path)
    trained = transformers.AutoConfig.from_pretrained(f"{folder}/base_config.json")
    if trained.get_text_config().vocab_size != base.config.get_text_config().vocab_size:
        base.resize_token_embeddings(trained.get_text_config().vocab_size)
    return logits_of(peft.PeftModel.from_pretrained(base, folder), ids)


def load_model(folder, ids, overrides={}):
    return logits_of(whole_model(folder, **overrides), ids)


def encode(folder, text):
    return transformers.AutoTokenizer.from_pretrained(folder).encode(text, add_special_tokens=False)


def read_card(folder):
    from huggingface_hub import ModelCard

    return ModelCard.load(f"{folder}/README.md").data.to_dict()


answers, sys.stdout = sys.stdout, sys.stderr
for line in sys.stdin:
    request = json.loads(line)
    print(json.dumps(globals()[request.pop("call")](**request)), file=answers, flush=True)
