"""The peer of `npm run bench -- quantized-files`: quantized.py LAYERS.

It writes FORMAT/model with random codes for each format, loads it, and prints the CPU times as one line of JSON.
"""
import json
import sys
import time

import torch
import transformers
from safetensors.torch import save_file


def random_bytes(shape, low, high):
    return torch.randint(low, high, shape, dtype=torch.uint8)


def in_fp8(key, shape):
    codes = random_bytes(shape, 0, 127).view(torch.float8_e4m3fn)
    return {key: codes, f'{key}_scale_inv': torch.rand(shape[0] // 128, shape[1] // 128) / 1000}


def fp8_tensors(key, shape):
    if '.experts.' not in key:
        return in_fp8(key, shape) if key.endswith('_proj.weight') else None
    module, _, name = key.rpartition('.')
    parts = name.split('_')[:-1]
    keys = [f'{module}.{expert}.{part}_proj.weight' for expert in range(shape[0]) for part in parts]
    return {name: tensor for each in keys for name, tensor in in_fp8(each, (shape[1] // len(parts), shape[2])).items()}


def mxfp4_tensors(key, shape):
    if not key.endswith('_proj'):
        return None
    grid = (shape[0], shape[2], shape[1] // 32)
    return {f'{key}_blocks': random_bytes((*grid, 16), 0, 256), f'{key}_scales': random_bytes(grid, 118, 123)}


def measure(name, config, quantized_tensors):
    folder = f'{name}/model'
    with torch.device('meta'):
        empty = transformers.AutoModelForCausalLM.from_config(config)
    tensors = {}
    for key, weight in empty.state_dict().items():
        tensors |= quantized_tensors(key, weight.shape) or {key: torch.ones(weight.shape, dtype=torch.bfloat16)}
    config.quantization_config = {'quant_method': name}
    config.save_pretrained(folder)
    save_file(tensors, f'{folder}/model.safetensors', {'format': 'pt'})
    del tensors

    config.quantization_config['dequantize'] = True
    start = time.process_time()
    model = type(empty).from_pretrained(folder, config=config, dtype=torch.bfloat16)
    seconds = time.process_time() - start
    assert all(parameter.dtype in (torch.bfloat16, torch.float32) for parameter in model.parameters())
    return {'cpuSeconds': seconds, 'parameters': model.num_parameters()}


if __name__ == '__main__':
    # The first load would otherwise import these.
    import transformers.integrations.finegrained_fp8
    import transformers.integrations.mxfp4

    # The widths of Qwen3-30B-A3B and of gpt-oss-20b, with half of their experts.
    small = dict(num_hidden_layers=int(sys.argv[1]), vocab_size=1024)
    qwen = transformers.Qwen3MoeConfig(**small, head_dim=128, num_experts=64)
    oss = transformers.GptOssConfig(**small, num_local_experts=16)
    print(json.dumps({'fp8': measure('fp8', qwen, fp8_tensors), 'mxfp4': measure('mxfp4', oss, mxfp4_tensors)}))
