"""The transformers side of `npm run bench -- experts`: experts.py CASE CONFIG IMPLEMENTATIONS. It saves the model.

An implementation that ends in +compile also compiles each layer.
"""

import json
import sys
import time

import torch
import transformers


def measure(case, implementation):
    name, _, compiles = implementation.partition("+")
    model = transformers.AutoModelForCausalLM.from_pretrained(case["model"], experts_implementation=name, use_cache=False)
    optimizer = torch.optim.AdamW(model.train().parameters(), lr=1e-9, weight_decay=0, fused=True)
    for layer in model.model.layers if compiles else []:
        layer.compile()

    def step(ids):
        loss = model(ids, labels=ids, shift_labels=torch.arange(ids.shape[1]).repeat(len(ids), 1)).loss
        loss.backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        optimizer.zero_grad()
        return loss.item()

    for batch in case["batches"]:
        ids = (torch.arange(case["batchSize"] * case["length"]) * 1009 % batch["distinctTokens"]).view(-1, case["length"])
        if batch is case["batches"][0]:
            step(ids)
        start = time.process_time()
        first_loss, *_ = [step(ids) for _ in range(case["steps"])]
        seconds = (time.process_time() - start) / case["steps"]
        result = {"side": f"transformers, {implementation}", "routing": batch["routing"]}
        reports_routing = not compiles and batch["routing"] != "none"
        yield result | {"cpuSeconds": seconds, "firstLoss": first_loss} | ({"imbalance": imbalance(model, ids)} if reports_routing else {})


@torch.no_grad()
def imbalance(model, ids):
    config = model.config
    chosen = [logits.topk(config.num_experts_per_tok).indices for logits in model(ids, output_router_logits=True).router_logits]
    counts = torch.stack([each.flatten().bincount(minlength=config.num_local_experts) for each in chosen]).float()
    return (counts.amax(1) / counts.mean(1)).mean().item()


if __name__ == "__main__":
    case, config = map(json.loads, sys.argv[1:3])
    torch.set_num_threads(1)
    torch.manual_seed(0)
    transformers.AutoModelForCausalLM.from_config(transformers.AutoConfig.for_model(**config)).save_pretrained(case["model"])
    print(json.dumps([result for name in sys.argv[3].split(",") for result in measure(case, name)]))
