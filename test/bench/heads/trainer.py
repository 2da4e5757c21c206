"""The peer of `npm run bench -- heads`. It reads a job from stdin, and prints its times per row and its losses.

A request with `randomConfig` only writes a model.
"""

import json
import random
import sys
import time

import tokenizers
import torch
import transformers
from transformers.trainer_pt_utils import get_length_grouped_indices

job = json.load(sys.stdin)


def write_random_model():
    """Writes a RoBERTa classifier, by default of the base size, and a tokenizer for the job's words."""
    vocabulary = {word: at for at, word in enumerate(["<s>", "<pad>", "</s>", "<unk>", *job["words"]])}
    inner = tokenizers.Tokenizer(tokenizers.models.WordPiece(vocabulary, unk_token="<unk>"))
    inner.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    inner.post_processor = tokenizers.processors.RobertaProcessing(("</s>", 2), ("<s>", 0))
    specials = {"bos_token": "<s>", "pad_token": "<pad>", "eos_token": "</s>", "unk_token": "<unk>"}
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=inner, model_max_length=512, **specials)
    tokenizer.save_pretrained(job["model"])
    settings = {"vocab_size": 50265, "max_position_embeddings": 514, "type_vocab_size": 1, "num_labels": 3}
    transformers.set_seed(0)
    model = transformers.RobertaForSequenceClassification(transformers.RobertaConfig(**settings | job["randomConfig"]))
    # With larger scores, the loss before training depends on the rows.
    model.classifier.out_proj.weight.data *= 10
    model.save_pretrained(job["model"])


def now():
    if job["device"] == "cpu":
        return time.process_time()
    torch.cuda.synchronize()
    return time.perf_counter()


class Clock(transformers.TrainerCallback):
    def on_step_end(self, args, state, control, **kwargs):
        if state.global_step == job["warmUpSteps"]:
            self.began = now()
        if state.global_step == state.max_steps:
            self.seconds = now() - self.began


def load_model(is_reward):
    config = transformers.AutoConfig.from_pretrained(job["model"], num_labels=job["outputs"])
    config.problem_type = None if is_reward else job["problemType"]
    # Hayate's built-in programs have no dropout of attention weights by default, so the peer is spared it too.
    config.attention_dropout = config.attention_probs_dropout_prob = 0.0
    model = transformers.AutoModelForSequenceClassification.from_pretrained(
        job["model"], config=config, dtype=torch.float32, ignore_mismatched_sizes=True
    )
    if not job["hasLora"]:
        return model
    import peft

    return peft.get_peft_model(model, peft.LoraConfig(task_type="SEQ_CLS"))


def encoded_rows(tokenizer):
    def as_label(target):
        return target if job["problemType"].startswith("single") else torch.tensor(target).float().tolist()

    rows = zip(job["rows"], job["targets"], strict=True)
    return [dict(tokenizer(row["text"], row.get("second")), labels=as_label(target)) for row, target in rows]


def measure(is_grouped):
    is_reward, is_gpu, batch_size = job["problemType"] == "reward", job["device"] == "gpu", round(job["rowsPerStep"])
    tokenizer = transformers.AutoTokenizer.from_pretrained(job["model"])
    rows = job["rows"] if is_reward else encoded_rows(tokenizer)
    timed = [row for epoch in range(job["epochs"]) for row in random.Random(epoch).sample(rows, len(rows))]
    training, validation = timed[: job["warmUpSteps"] * batch_size], rows
    if is_grouped:
        # This is the order of group_by_length on a large dataset. On a small one, it would sort fewer batches together.
        order = get_length_grouped_indices([len(row["input_ids"]) for row in timed], batch_size, mega_batch_mult=50)
        timed, validation = [timed[at] for at in order], sorted(rows, key=lambda row: len(row["input_ids"]))
    training += timed

    settings = {
        "num_train_epochs": 1,
        "per_device_train_batch_size": batch_size,
        "per_device_eval_batch_size": batch_size,
        "use_cpu": not is_gpu,
        "bf16": job["precision"] == "bfloat16",
        "optim": "adamw_torch_fused",
        "dataloader_num_workers": 4 if is_gpu else 0,
        "logging_nan_inf_filter": False,
        "gradient_checkpointing": False,
        "report_to": "none",
        "save_strategy": "no",
        "disable_tqdm": True,
    }
    clock, model = Clock(), load_model(is_reward)
    common = {"processing_class": tokenizer, "callbacks": [clock]}
    if is_reward:
        import datasets
        import trl

        args = trl.RewardConfig("trainer", **settings, pad_to_multiple_of=None)
        training, validation = map(datasets.Dataset.from_list, (training, validation))
        trainer = trl.RewardTrainer(model, args, train_dataset=training, eval_dataset=validation, **common)
    else:
        args = transformers.TrainingArguments("trainer", **settings, label_names=["labels"])
        trainer = transformers.Trainer(model, args, train_dataset=training, eval_dataset=validation, **common)
    trainer._get_train_sampler = lambda *_: range(len(training))

    initial_loss = trainer.evaluate()["eval_loss"]
    trainer.train()
    began = now()
    final_loss = trainer.evaluate()["eval_loss"]
    return {
        "trainingSeconds": clock.seconds / len(timed),
        "validationSeconds": (now() - began) / len(rows),
        "initialLoss": initial_loss,
        "finalLoss": final_loss,
    }


if __name__ == "__main__":
    if "randomConfig" in job:
        print(json.dumps(write_random_model()))
    else:
        print(json.dumps({"trainer": measure(False)} | ({"grouped": measure(True)} if job["isUneven"] else {})))
