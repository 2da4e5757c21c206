"""Quantizes the files of a model, which transformers can do only on a GPU. Reading them is left to transformers."""

import json
import re
from pathlib import Path

import torch
import transformers
from safetensors.torch import load_file, save_file

E2M1 = torch.tensor([0, 0.5, 1, 1.5, 2, 3, 4, 6])
LINEAR = re.compile(r"(_proj|\.fc\d)\.weight$")


def dequantizing_config(path):
    """With this config, from_pretrained dequantizes the files, if they are quantized."""
    config = transformers.AutoConfig.from_pretrained(path)
    if getattr(config, "quantization_config", None):
        config.quantization_config = dict(config.quantization_config) | {"dequantize": True}
    return config


def to_fp8(weight, block):
    """Returns the codes and the grid of scales. `block` divides the shape."""
    (rows, columns), (block_rows, block_columns) = weight.shape, block
    blocks = weight.float().reshape(rows // block_rows, block_rows, columns // block_columns, block_columns)
    scales = blocks.abs().amax((1, 3), keepdim=True) / 448
    return (blocks / scales).reshape(weight.shape).to(torch.float8_e4m3fn), scales[:, 0, :, 0].contiguous()


def to_mxfp4(stack):
    """From [experts, inputs, outputs] to the blocks and their scales."""
    blocks = stack.float().transpose(1, 2).unflatten(-1, (-1, 32))
    exponents = blocks.abs().amax(-1, keepdim=True).log2().floor() - 2
    magnitudes = torch.bucketize((blocks.abs() / exponents.exp2()).contiguous(), (E2M1[1:] + E2M1[:-1]) / 2)
    codes = (magnitudes + 8 * (blocks < 0)).to(torch.uint8)
    return (codes[..., ::2] + 16 * codes[..., 1::2]).contiguous(), (exponents[..., 0] + 127).to(torch.uint8).contiguous()


def quantized_tensors(key, weight, name, block):
    if name == "mxfp4":
        is_stack = re.search(r"experts\.\w+_proj$", key)
        return dict(zip((f"{key}_blocks", f"{key}_scales"), to_mxfp4(weight))) if is_stack else {key: weight}
    if not LINEAR.search(key) or weight.ndim != 2:
        return {key: weight}
    method, strategy = name.split("-")
    block = {"block": block, "channel": (1, weight.shape[1]), "tensor": weight.shape}[strategy]
    # transformers cannot read partial blocks.
    if weight.shape[0] % block[0] or weight.shape[1] % block[1]:
        return {key: weight}
    codes, scales = to_fp8(weight, block)
    if method == "compressed":
        return {key: codes, f"{key}_scale": scales.reshape(1) if strategy == "tensor" else scales}
    if strategy == "block":
        return {key: codes, f"{key}_scale_inv": scales}
    return {key: codes, f"{key}_scale_inv": scales.reshape(()), key.replace(".weight", ".activation_scale"): torch.tensor(0.5)}


def quantization_config(name, block):
    method, _, strategy = name.partition("-")
    if method == "mxfp4":
        return {"quant_method": "mxfp4"}
    if method == "fp8":
        scheme = {"activation_scheme": "dynamic" if strategy == "block" else "static"}
        return {"quant_method": "fp8", "weight_block_size": block if strategy == "block" else None} | scheme
    weights = {"type": "float", "num_bits": 8, "symmetric": True, "strategy": strategy}
    weights["block_structure"] = block if strategy == "block" else None
    groups = {"config_groups": {"group_0": {"targets": ["Linear"], "weights": weights}}, "ignore": ["lm_head"]}
    return {"quant_method": "compressed-tensors", "format": "float-quantized", "quantization_status": "compressed"} | groups


def quantize(folder, name, block=(4, 2)):
    """Rewrites a folder. `name` is mxfp4, fp8-block, fp8-tensor, or compressed- and block, channel or tensor."""
    folder, weight_map = Path(folder), {}
    for file in folder.glob("*.safetensors"):
        tensors = {}
        for key, weight in load_file(file).items():
            tensors |= quantized_tensors(key, weight.clone(), name, block)
        save_file(tensors, file, {"format": "pt"})
        weight_map |= dict.fromkeys(tensors, file.name)
    changes = {"config.json": {"quantization_config": quantization_config(name, block)}}
    changes["model.safetensors.index.json"] = {"weight_map": weight_map}
    for file, settings in changes.items():
        if (folder / file).exists():
            (folder / file).write_text(json.dumps(json.loads((folder / file).read_text()) | settings, indent=2) + "\n")
