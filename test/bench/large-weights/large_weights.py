"""The peer of `npm run bench -- large-weights`. It works in the current directory, and prints one line of JSON.

  make LAYERS      writes these layers of Qwen3-30B-A3B to model/, with random weights in bfloat16
  load             from_pretrained, and one pass over all values, since it maps the files
  merge ADAPTER    loads, merges and saves with PEFT; the time of the imports is left out
  measure COMMAND  the times and the peak memory of another command
"""
import json
import resource
import subprocess
import sys
import time


def make(layers):
    import torch
    from transformers import AutoModelForCausalLM, AutoTokenizer, Qwen3MoeConfig

    tokenizer = AutoTokenizer.from_pretrained('HuggingFaceTB/SmolLM2-135M-Instruct')
    attention = dict(hidden_size=2048, head_dim=128, num_attention_heads=32, num_key_value_heads=4)
    experts = dict(num_experts=128, num_experts_per_tok=8, moe_intermediate_size=768, norm_topk_prob=True)
    vocabulary = dict(vocab_size=len(tokenizer), eos_token_id=tokenizer.eos_token_id, tie_word_embeddings=True)
    config = Qwen3MoeConfig(num_hidden_layers=int(layers), **attention, **experts, **vocabulary)
    model = AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16)
    model.save_pretrained('model', max_shard_size='500MB')
    tokenizer.save_pretrained('model')
    return {'parameters': model.num_parameters()}


def load():
    import torch
    from transformers import AutoModelForCausalLM, Qwen3MoeForCausalLM  # noqa: F401, loads the model's code

    start = time.process_time()
    for parameter in AutoModelForCausalLM.from_pretrained('model', dtype=torch.bfloat16).parameters():
        parameter.detach().view(torch.int32).max()
    return {'cpuSeconds': time.process_time() - start, 'peakBytes': peak_bytes(resource.RUSAGE_SELF)}


def merge(adapter):
    import torch
    from peft import PeftModel
    from transformers import AutoModelForCausalLM, Qwen3MoeForCausalLM  # noqa: F401, loads the model's code

    start = time.process_time()
    base = AutoModelForCausalLM.from_pretrained('model', dtype=torch.bfloat16)
    PeftModel.from_pretrained(base, adapter).merge_and_unload().save_pretrained('merged-by-peft')
    return {'cpuSeconds': time.process_time() - start, 'peakBytes': peak_bytes(resource.RUSAGE_SELF)}


def measure(*command):
    start = time.monotonic()
    subprocess.run(command, check=True, stdout=sys.stderr)
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return {
        'cpuSeconds': usage.ru_utime + usage.ru_stime,
        'wallSeconds': time.monotonic() - start,
        'peakBytes': peak_bytes(resource.RUSAGE_CHILDREN),
    }


def peak_bytes(processes):
    return 1024 * resource.getrusage(processes).ru_maxrss


if __name__ == '__main__':
    print(json.dumps({'make': make, 'load': load, 'merge': merge, 'measure': measure}[sys.argv[1]](*sys.argv[2:])))
