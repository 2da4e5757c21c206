"""Builds cases, and loads Hayate's exports as a user of transformers and PEFT would. See Server in servers.ts."""

import json
import os
import re
import sys
import traceback
import warnings
from pathlib import Path

os.environ["HF_HUB_OFFLINE"] = "1"

import peft
import torch
import transformers
from safetensors.torch import load_file
from transformers.integrations.mxfp4 import convert_moe_packed_tensors

from inputs import VISION, base_tokenizer, load_whole, read_data, write_case

TABLE = re.compile(r"\.(embed_tokens|wte|model\.embeddings|lm_head)\.")
WHOLE_TABLE = re.compile(r"\.(embed_tokens|wte|model\.embeddings|lm_head)\.((token_adapter\.)?base_layer\.)?weight$")

# The vision tower of the latest case's input.
input_vision = {}


def read_tensors(folder):
    return {key: tensor for file in Path(folder).glob("*.safetensors") for key, tensor in load_file(file).items()}


def rows_of(model):
    return model.get_input_embeddings().weight.shape[0]


def rows_for_adapter(folder, model, tokenizer):
    """A user resizes the base to the adapter's tables, to Hayate's base_config.json, or to a larger tokenizer."""
    for key, tensor in load_file(f"{folder}/adapter_model.safetensors").items():
        if WHOLE_TABLE.search(key):
            return len(tensor)
    if os.path.exists(f"{folder}/base_config.json"):
        return transformers.AutoConfig.from_pretrained(f"{folder}/base_config.json").get_text_config().vocab_size
    return max(rows_of(model), len(tokenizer))


def load_adapter(folder, model, tokenizer):
    rows = rows_for_adapter(folder, model, tokenizer)
    if rows != rows_of(model):
        model.resize_token_embeddings(rows, mean_resizing=False)
    with warnings.catch_warnings():
        warnings.filterwarnings("error", message=".*missing adapter keys")
        adapted = peft.PeftModel.from_pretrained(model, str(folder)).eval()
    if adapted.peft_config["default"].ensure_weight_tying:
        separate_head_matrices(adapted, folder)
    return adapted


def separate_head_matrices(model, folder):
    """Loads the head's low-rank matrices as PEFT trained them. It shares them with the embedding only in float32."""
    for name, weight in model.get_output_embeddings().named_parameters():
        if name.startswith("lora_"):
            weight.data = weight.data.clone()
    peft.set_peft_model_state_dict(model, load_file(f"{folder}/adapter_model.safetensors"))


def load(folder, base=None):
    """Returns the model and its tokenizer. An adapter without a tokenizer has that of its base."""
    has_tokenizer = os.path.exists(f"{folder}/tokenizer.json")
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder if has_tokenizer else base)
    model = load_whole(folder) if base is None else load_adapter(folder, load_whole(base), tokenizer)
    return model, tokenizer


@torch.no_grad()
def loss_of(model, tokenizer, case_folder):
    """The mean over the tokens of all completions, each of which ends with EOS."""
    inputs, labels = [], []
    for row in read_data(Path(case_folder)):
        prompt = tokenizer.encode(row["prompt"])
        completion = tokenizer.encode(row["completion"]) + [tokenizer.eos_token_id]
        inputs.append(torch.tensor(prompt + completion[:-1]))
        labels.append(torch.tensor([-100] * (len(prompt) - 1) + completion))
    pad = torch.nn.utils.rnn.pad_sequence
    logits = model(input_ids=pad(inputs, batch_first=True), use_cache=False).logits
    targets = pad(labels, batch_first=True, padding_value=-100)
    return torch.nn.functional.cross_entropy(logits.double().flatten(0, 1), targets.flatten()).item()


def vision_of(model):
    """The weights that no loss on text depends on. This merges an adapter."""
    if not any(VISION.search(key) for key in model.state_dict()):
        return {}
    whole = model.merge_and_unload() if isinstance(model, peft.PeftModel) else model
    return {key: tensor for key, tensor in whole.state_dict().items() if VISION.search(key)}


def build(case, folder):
    global input_vision
    write_case(case, Path(folder))
    saved = {"folder": f"{folder}/base"}
    if "adapter" in case:
        saved = {"folder": f"{folder}/adapter", "base": f"{folder}/base"}
    model, tokenizer = load(**saved)
    input_loss = loss_of(model, tokenizer, folder)
    if rows_of(model) > len(base_tokenizer()) + case["base"]["spareRows"]:
        assert loss_of(*load(**saved), folder) == input_loss, "PEFT has not saved all new rows, which are then random"
    input_vision = vision_of(model)
    if "adapter" in case and case["adapter"]["sharesFolder"]:
        own_loss = loss_of(*load(saved["folder"]), folder)
        assert abs(own_loss - input_loss) < 1e-5, f"transformers has a loss of {own_loss}, and PEFT {input_loss}"
    tokens = case["stages"][0]["addedTokens"]
    initial_loss = loss_with_tokens(folder, tokens, **saved) if tokens else input_loss
    return {"inputLoss": input_loss, "initialLoss": initial_loss}


def loss(case_folder, folder, base=None):
    model, tokenizer = load(folder, base)
    result = loss_of(model, tokenizer, case_folder)
    vision = vision_of(model)
    assert vision.keys() == input_vision.keys(), "the vision tower has other tensors than that of the input"
    for key, tensor in vision.items():
        assert torch.allclose(tensor, input_vision[key], atol=1e-6), f"{key} differs from that of the input"
    return result


@torch.no_grad()
def loss_with_tokens(case_folder, tokens, folder, base=None):
    """New rows start as the mean of the others, as the guide says."""
    model, tokenizer = load(folder, base)
    tokenizer.add_tokens(tokens)
    missing_rows = len(tokenizer) - rows_of(model)
    if missing_rows > 0:
        if base is not None and any(TABLE.search(key) for key in load_file(f"{folder}/adapter_model.safetensors")):
            return None
        # Hayate refuses to grow Gemma 4's table for each layer.
        if getattr(model.config.get_text_config(), "hidden_size_per_layer_input", 0):
            return None
        for table in (model.get_input_embeddings(), model.get_output_embeddings()):
            means = table.weight.mean(0).expand(missing_rows, -1)
            table.weight = torch.nn.Parameter(torch.cat([table.weight, means]))
    return loss_of(model, tokenizer, case_folder)


def check_rounding(folder, exact, dtypes):
    rounded, unrounded = read_tensors(folder), read_tensors(exact)
    # Frozen experts stay in MXFP4, which must give the very values of the export in float32.
    for key in [key.removesuffix("_blocks") for key in rounded if key.endswith("_blocks")]:
        rounded[key] = convert_moe_packed_tensors(rounded.pop(f"{key}_blocks"), rounded.pop(f"{key}_scales"))
    assert rounded.keys() == unrounded.keys(), "the tensors are not those of the export in float32"
    found = {str(tensor.dtype).removeprefix("torch.") for tensor in rounded.values() if tensor.is_floating_point()}
    assert len(found) == 1 and found <= set(dtypes), f"the files have {sorted(found)} instead of {dtypes[0]}"
    claimed = json.loads(Path(folder, "config.json").read_text()).get("dtype")
    assert {claimed} == found, f"config.json has the dtype {claimed}, and the files {sorted(found)}"
    for key, tensor in rounded.items():
        # Stochastic rounding takes either neighbour, and keeps a value that it can represent.
        wanted = unrounded[key]
        beyond = torch.nextafter(tensor, torch.where(wanted > tensor, torch.inf, -torch.inf).to(tensor.dtype))
        is_neighbour = (tensor == wanted) | ((wanted - tensor).abs() < (beyond.float() - tensor).abs())
        assert is_neighbour.all(), f"{key} is not the rounded tensor of the export in float32"


def answer(calls, request):
    try:
        return {"result": calls[request.pop("call")](**request)}
    except Exception as error:
        place = traceback.extract_tb(error.__traceback__)[-1]
        return {"error": f"{type(error).__name__} in {Path(place.filename).name}:{place.lineno}: {str(error)[:600]}"}


def serve(*functions):
    calls = {function.__name__: function for function in functions}
    torch.set_num_threads(1)
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    with open(3, "w") as answers:
        for line in sys.stdin:
            print(json.dumps(answer(calls, json.loads(line))), file=answers, flush=True)


if __name__ == "__main__":
    serve(build, loss, loss_with_tokens, check_rounding)
