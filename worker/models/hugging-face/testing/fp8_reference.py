"""Writes the loss and the gradients of LoRA on a small Llama whose projections round like `quantization: fp8`."""

import functools
import json
from pathlib import Path

import peft
import torch
import transformers

FIXTURES = Path(__file__).parent / "fixtures"


def round_rows(matrix):
    scales = matrix.abs().amax(dim=-1, keepdim=True).clamp(min=1e-30) / torch.finfo(torch.float8_e4m3fn).max
    return (matrix / scales).to(torch.float8_e4m3fn).float(), scales


class RoundedProjection(torch.autograd.Function):
    @staticmethod
    def forward(context, inputs, weight):
        context.weight_codes, weight_scales = round_rows(weight)
        context.channel_scales = weight_scales.flatten()
        codes, scales = round_rows(inputs)
        return torch.nn.functional.linear(codes, context.weight_codes) * scales * context.channel_scales

    @staticmethod
    def backward(context, gradient):
        codes, scales = round_rows(gradient * context.channel_scales)
        return torch.matmul(codes, context.weight_codes) * scales, None


def round_together(*modules):
    """Makes one FP8 matmul of linear layers that are called in this order with the same input."""
    pending = []

    def forward(module, inputs):
        if not pending:
            product = RoundedProjection.apply(inputs, torch.cat([each.weight for each in modules]))
            pending.extend(product.split([each.out_features for each in modules], dim=-1))
        return pending.pop(0) + (0 if module.bias is None else module.bias)

    for module in modules:
        module.forward = functools.partial(forward, module)


def loss_and_gradients():
    base = transformers.AutoModelForCausalLM.from_pretrained(FIXTURES / "llama3", dtype=torch.float32)
    for layer in base.model.layers:
        attention, mlp = layer.self_attn, layer.mlp
        # Hayate fuses these three, so a token's gradients of queries, keys and values share one scale.
        round_together(attention.q_proj, attention.k_proj, attention.v_proj)
        for module in [attention.o_proj, mlp.gate_proj, mlp.up_proj, mlp.down_proj]:
            round_together(module)
    model = peft.get_peft_model(base, peft.LoraConfig(r=2, lora_alpha=4, target_modules="all-linear"))
    # Hayate stores LoRA's matrices transposed. Both start as sines in that order, so that no gradient is zero.
    trained = {name: weight for name, weight in model.named_parameters() if weight.requires_grad}
    for weight in trained.values():
        sines = 0.1 * torch.arange(weight.numel(), dtype=torch.float64).sin()
        weight.data = sines.float().reshape(weight.T.shape).T.contiguous()
    ids = (1 + torch.arange(3 * 9) * 1009 % 31).reshape(3, 9)
    loss = torch.nn.functional.cross_entropy(model(ids[:, :-1]).logits.flatten(0, 1), ids[:, 1:].flatten())
    loss.backward()
    gradients = {}
    for name, weight in trained.items():
        key = name.removeprefix("base_model.model.").replace(".default", "")
        gradients[key] = [float(f"{value:.6g}") for value in weight.grad.T.flatten()]
    return {"loss": loss.item(), "gradients": gradients}


(FIXTURES / "fp8.json").write_text(json.dumps(loss_and_gradients(), separators=(",", ":")) + "\n")
