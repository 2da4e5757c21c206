"""Compares Hayate's BFloat16 with transformers in float32 and under autocast. See mixed-precision.test.ts.

precision_reference.py create FOLDER LENGTH NAME...   writes a random FOLDER/NAME/model, 16 times as wide as the fixture.
                                                      If this transformers cannot be its reference, prints why as JSON
precision_reference.py compare FOLDER LENGTH NAME...  prints the errors against float32 as JSON. It reads NAME/trained,
                                                      after one SGD step of rate 1, and the logits in NAME/decoded.bin
"""

import json
import re
import sys
from pathlib import Path

import torch
import transformers

from reference import batch_of, load

SCALE = 16
WIDTHS = r".*(hidden|intermediate|state|latent)_size.*|.*head_dim|.*_lora_rank|dim|hidden_dim|n_embd|n_inner|mamba_d_(head|state)|embedding_size|vocab_size"


def widened(key, value, length):
    if isinstance(value, dict):
        return value if key in ("vision_config", "audio_config") else {k: widened(k, v, length) for k, v in value.items()}
    if value is None:
        return None
    if re.fullmatch(WIDTHS, key) or key == "mrope_section":
        return [SCALE * each for each in value] if isinstance(value, list) else SCALE * value
    if key in ("short_factor", "long_factor"):
        return SCALE * value
    limits = {"max_position_embeddings": length, "n_positions": length, "sliding_window": length // 4}
    # The chunks only affect the speed of transformers.
    return (limits | {"chunk_size": 32, "mamba_chunk_size": 32, "vocab_size_per_layer_input": 32 * SCALE}).get(key, value)


def create(folder, length, name):
    settings = json.loads((Path(__file__).parent / "fixtures" / name / "config.json").read_text())
    if "roberta" in name:
        length += 1  # Its positions start after the id of the padding.
    (folder / "model").mkdir(parents=True)
    (folder / "model/config.json").write_text(json.dumps(widened("", settings, length)))
    config = transformers.AutoConfig.from_pretrained(folder / "model")
    torch.manual_seed(0)
    model = getattr(transformers, config.architectures[0])(config).float()
    limits = {module.limit for module in model.modules() if hasattr(module, "limit")}
    if config.model_type == "gpt_oss" and limits != {settings["swiglu_limit"]}:
        return f"transformers {transformers.__version__} ignores swiglu_limit; install the version in requirements.txt"
    for key, weight in model.state_dict().items():
        # A recurrent state must outlast hundreds of tokens in some heads, as it does in a trained model.
        if key.endswith("A_log"):
            weight.copy_(torch.linspace(-6, 1, len(weight)))
    model.save_pretrained(folder / "model")


def compare(folder, length, _name):
    model, trained = (load(folder / name)[0].eval() for name in ("model", "trained"))
    for module in model.modules():
        if isinstance(module, torch.nn.BatchNorm2d):
            module.train()
    inputs, labels = batch_of(model.config, length)

    def run(is_mixed):
        model.zero_grad()
        with torch.autocast("cpu", torch.bfloat16, enabled=is_mixed):
            logits = model(**inputs).logits.float()
        torch.nn.functional.cross_entropy(logits.flatten(0, -2), labels.flatten()).backward()
        gradients = {name: weight.grad for name, weight in model.named_parameters() if weight.grad is not None}
        return list(gradients), torch.cat([each.flatten() for each in gradients.values()]), logits[0].detach().flatten()

    names, gradients, logits = run(False)
    _, mixed_gradients, mixed_logits = run(True)
    steps = [(model.get_parameter(name) - trained.get_parameter(name)).detach().flatten() for name in names]

    def errors(exact, hayate, autocast):
        return {"hayate": ((hayate - exact).norm() / exact.norm()).item(), "autocast": ((autocast - exact).norm() / exact.norm()).item()}

    found = {"gradients": errors(gradients, torch.cat(steps), mixed_gradients)}
    if (folder / "decoded.bin").exists():
        decoded = torch.frombuffer(bytearray((folder / "decoded.bin").read_bytes()), dtype=torch.float32)
        found["decoding"] = errors(logits, decoded, mixed_logits)
    return found


if __name__ == "__main__":
    command, root, length, *models = sys.argv[1:]
    action = {"create": create, "compare": compare}[command]
    print(json.dumps({name: action(Path(root) / name, int(length), name) for name in models}))
