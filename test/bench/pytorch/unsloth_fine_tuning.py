"""The Unsloth side of `npm run bench -- fine-tuning`. Only this process imports Unsloth, which patches transformers."""

import argparse
import functools
import importlib.util
import json
import multiprocessing
import os
import sys
import tempfile
from pathlib import Path

# Unsloth would report usage over the network, and write the modules that it generates into the working directory.
os.environ["UNSLOTH_DISABLE_STATISTICS"] = "1"
SCRATCH = tempfile.TemporaryDirectory(prefix="hayate-unsloth-")
os.environ["UNSLOTH_COMPILE_LOCATION"] = f"{SCRATCH.name}/compiled"
TOKENIZER = Path(__file__).parents[3] / "worker/models/hugging-face/testing/fixtures/llama3/tokenizer.json"
PROJECTIONS = ["q_proj", "k_proj", "v_proj", "o_proj", "gate_proj", "up_proj", "down_proj"]


def save_random_model(config, folder):
    """Unsloth loads only from files, and needs a tokenizer beside them."""
    import torch
    import transformers

    with torch.device("cuda"):
        model = transformers.AutoModelForCausalLM.from_config(
            transformers.AutoConfig.for_model(**config), dtype=torch.bfloat16
        )
    model.save_pretrained(folder)
    tokens = {"eos_token": "<eos>", "pad_token": "<pad>"}
    transformers.PreTrainedTokenizerFast(tokenizer_file=str(TOKENIZER), **tokens).save_pretrained(folder)


def load_model(case, folder, checkpointing):
    from unsloth import FastLanguageModel

    model, _ = FastLanguageModel.from_pretrained(
        folder,
        max_seq_length=case["batchSize"] * case["sequenceLength"],
        load_in_4bit=case.get("quantization") == "nf4",
        use_gradient_checkpointing=checkpointing,
    )
    model = FastLanguageModel.get_peft_model(
        model, r=case["loraRank"], target_modules=PROJECTIONS, use_gradient_checkpointing=checkpointing
    )
    FastLanguageModel.for_training(model, use_gradient_checkpointing=checkpointing)
    return model


def micro_batches_of(case, count, device):
    """As in Unsloth's trainer, a micro-batch is one row of documents without padding."""
    import torch

    samples = len(case["documents"]) // count
    for first in range(0, len(case["documents"]), samples):
        lengths = [length for sample in case["documents"][first : first + samples] for length in sample]
        ids = torch.randint(case["config"]["vocab_size"], (1, sum(lengths)), device=device)
        yield {
            "input_ids": ids,
            "labels": ids.clone(),
            "position_ids": torch.tensor([[at for length in lengths for at in range(length)]], device=device),
            "packed_seq_lengths": torch.tensor(lengths, dtype=torch.int32, device=device),
        }


def measure_variants(options, model):
    import torch
    from document import print_document
    from train import attempt, measure
    from unsloth.utils.attention_dispatch import select_attention_backend

    device = torch.device("cuda")
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    optimizer = torch.optim.AdamW(trained, lr=1e-5, fused=True)

    def measure_variant(variant):
        micro_batches = list(micro_batches_of(options.case, variant["microBatches"], device))

        def accumulate(micro_batch):
            with torch.autocast("cuda", torch.bfloat16):
                weighted_loss = model(**micro_batch, use_cache=False).loss / len(micro_batches)
            weighted_loss.backward()
            return weighted_loss.detach()

        def step():
            loss = sum(accumulate(micro_batch) for micro_batch in micro_batches)
            torch.nn.utils.clip_grad_norm_(trained, 1.0)
            optimizer.step()
            optimizer.zero_grad()
            return loss

        return variant | {"attention": select_attention_backend(True)} | measure(step, options, device, "unsloth")

    attempts = [attempt(variant, functools.partial(measure_variant, variant)) for variant in options.variants]
    results = [result for result in attempts if result]
    if not results:
        sys.exit("every variant of Unsloth failed; see the errors above")
    print_document("fine-tuning", options.case, device, options.steps, results)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--case", type=json.loads, required=True, help="see fine-tuning/cases.ts")
    parser.add_argument("--variants", type=json.loads, required=True, help="all with the same checkpointing")
    parser.add_argument("--steps", type=int, required=True)
    options = parser.parse_args()
    options.batch, options.warm_up, options.windows = options.case["batchSize"], 5, 1
    if importlib.util.find_spec("unsloth") is None:
        sys.exit("this side needs Unsloth; run pip install unsloth==2026.10.9")
    with SCRATCH:
        # Unsloth must be imported before transformers, so another process creates the model.
        folder = f"{SCRATCH.name}/model"
        context = multiprocessing.get_context("fork")
        saver = context.Process(target=save_random_model, args=(options.case["config"], folder))
        saver.start()
        saver.join()
        if saver.exitcode != 0:
            sys.exit("the random model could not be saved; see the errors above")
        measure_variants(options, load_model(options.case, folder, options.variants[0]["checkpointing"]))


if __name__ == "__main__":
    main()
