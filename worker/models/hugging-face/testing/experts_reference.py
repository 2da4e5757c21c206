"""Rewrites fixtures/experts.json: what transformers computes for the routings of experts.test.ts."""

import json
from pathlib import Path

import torch
from reference import batch_of, load, logits_of

root = Path(__file__).parent / "fixtures"
torch.set_grad_enabled(False)


def with_ties():
    model, _ = load(root / "granitemoe")
    for name, weight in model.named_parameters():
        if name.endswith("router.weight"):
            weight.zero_()
        if ".experts." in name:
            weight.copy_(weight[:1].clone())
    return [round(logit, 6) for logit in logits_of(model).flatten().tolist()]


def count_nans(name):
    model, _ = load(root / name)
    for key, weight in model.named_parameters():
        if key.endswith(".gate.weight"):
            weight[-1, -1] = torch.nan
    return logits_of(model).isnan().sum().item()


def imbalance(name):
    model, _ = load(root / name)
    inputs, labels = batch_of(model.config)
    ratios = []

    def count(router, _inputs, outputs):
        tokens = outputs[2][labels.flatten() >= 0].flatten().bincount(minlength=router.num_experts).double()
        ratios.append((tokens.max() / tokens.mean()).item())

    for key, module in model.named_modules():
        if key.endswith(".gate"):
            module.register_forward_hook(count)
    model(**inputs)
    return sum(ratios) / len(ratios)


results = {
    "ties": with_ties(),
    "nans": {name: count_nans(name) for name in ("qwen3_moe", "glm4_moe")},
    "imbalances": {name: imbalance(name) for name in ("qwen3_moe", "glm4_moe-collapsed")},
}
(root / "experts.json").write_text(json.dumps(results) + "\n")
