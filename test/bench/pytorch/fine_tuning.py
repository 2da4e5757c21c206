"""The PyTorch side of `npm run bench -- fine-tuning`: transformers and PEFT, compiled, with each given attention."""

import argparse
import json

import torch
import transformers
from document import print_document
from train import attempt, measure
from transformers.integrations.flex_attention import flex_attention_forward


def build_model(case, attention, device, is_mixed):
    config = transformers.AutoConfig.for_model(**case["config"], use_cache=False)
    kind = transformers.AutoModelForMaskedLM if config.model_type == "bert" else transformers.AutoModelForCausalLM
    dtype = torch.bfloat16 if is_mixed and "loraRank" in case else torch.float32
    with device:
        model = kind.from_config(config, attn_implementation=attention, dtype=dtype)
    if "loraRank" not in case:
        return model
    import peft

    targets = {"target_modules": "all-linear"}
    if config.model_type == "qwen3_moe":
        # PEFT's all-linear would also adapt the routers, and double the rank of gate_up_proj.
        experts = ["experts.gate_up_proj", "experts.down_proj"]
        targets = {"target_modules": ["q_proj", "k_proj", "v_proj", "o_proj"], "target_parameters": experts}
    # PEFT keeps the adapters of a bfloat16 model in float32.
    return peft.get_peft_model(model, peft.LoraConfig(r=case["loraRank"], **targets))


def compile_regions(model):
    """Like torchtitan, compiles each block and the loss. That takes seconds, and the whole model several minutes."""
    base = model.get_base_model() if hasattr(model, "get_base_model") else model
    if base.config.model_type == "bert":
        return model.compile(dynamic=False)
    for module in [*base.model.layers, base.model.norm]:
        module.compile(dynamic=False)
    base.loss_function = torch.compile(base.loss_function, dynamic=False)


def flex_attention(module, query, key, value, *args, **kwargs):
    """Under autocast, rotary embeddings leave queries and keys in float32."""
    return flex_attention_forward(module, query.to(value.dtype), key.to(value.dtype), value, *args, **kwargs)


def build_batch(case, vocabulary_size, device):
    """Without a mask, transformers confines attention to the documents that the positions describe."""
    ids = torch.randint(vocabulary_size, (case["batchSize"], case["sequenceLength"]))
    labels, positions = ids.clone(), torch.zeros_like(ids)
    for sample, lengths in enumerate(case["documents"]):
        positions[sample, : sum(lengths)] = torch.cat([torch.arange(length) for length in lengths])
        labels[sample, sum(lengths) :] = -100
    batch = {"input_ids": ids, "labels": labels} | ({"position_ids": positions} if case["isPacked"] else {})
    return {name: tensor.to(device) for name, tensor in batch.items()}


def measure_attention(options, attention, device):
    is_mixed = options.precision == "bfloat16"
    model = build_model(options.case, attention, device, is_mixed).train()
    batch = build_batch(options.case, model.config.vocab_size, device)
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    optimizer = torch.optim.AdamW(trained, lr=1e-5, fused=True)
    compile_regions(model)

    def step():
        with torch.autocast(device.type, torch.bfloat16, enabled=is_mixed):
            loss = model(**batch).loss
        loss.backward()
        torch.nn.utils.clip_grad_norm_(trained, 1.0)
        optimizer.step()
        optimizer.zero_grad()
        return loss.detach()

    return {"attention": attention} | measure(step, options, device, "compile")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--case", type=json.loads, required=True, help="see fine-tuning/cases.ts")
    parser.add_argument("--attentions", required=True)
    parser.add_argument("--device", choices=["gpu", "cpu"], required=True)
    parser.add_argument("--precision", required=True)
    parser.add_argument("--steps", type=int, required=True)
    options = parser.parse_args()
    if "quantization" in options.case:
        parser.error("QLoRA is measured only in Hayate; add --memory-budget 12Gi")
    options.batch, options.warm_up, options.windows = options.case["batchSize"], 5, 1
    device = torch.device("cuda" if options.device == "gpu" else "cpu")
    torch._dynamo.config.recompile_limit = 64
    transformers.AttentionInterface.register("flex_attention", flex_attention)
    results = [
        attempt(attention, lambda: measure_attention(options, attention, device))
        for attention in options.attentions.split(",")
    ]
    print_document("fine-tuning", options.case, device, options.steps, [result for result in results if result])


if __name__ == "__main__":
    main()
