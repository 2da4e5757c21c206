"""The peers of heads.test.ts: they write a model with a head, train it, and judge Hayate's exports of it."""

import copy
import json
import string
import warnings
from pathlib import Path

from peer import serve

import datasets
import peft
import tokenizers
import torch
import transformers
import trl
from inputs import add_noise, auto_class, base_tokenizer, tiny_configs

TEMPLATE = (
    "{% for m in messages %}<{{ m.role[0] }}:{{ m.content }}<eos> {% endfor %}"
    "{% if add_generation_prompt %}<a:{% endif %}"
)
# With such an epsilon, AdamW's update is nearly proportional to the gradient, so equal weights mean equal gradients.
OPTIMIZER = {"learning_rate": 0.1, "adam_epsilon": 1.0, "max_grad_norm": 0, "lr_scheduler_type": "constant"}
QUIET = {"use_cpu": True, "bf16": False, "report_to": "none", "save_strategy": "no", "disable_tqdm": True}
LOADING = {"dtype": torch.float32, "experts_implementation": "eager"}


def encoder(family):
    """Returns the config and the tokenizer of an encoder. Each letter is a token."""
    t = transformers
    letters = string.ascii_lowercase
    sizes = {"hidden_size": 8, "intermediate_size": 12, "num_hidden_layers": 2, "num_attention_heads": 2}

    def ids(tokens):
        return {token: at for at, token in enumerate(tokens)}

    pieces = ids(["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *letters, *(f"##{each}" for each in letters)])
    specials = ["<s>", "<pad>", "</s>", "<unk>", "<mask>"]
    roberta = sizes | {"max_position_embeddings": 258, "type_vocab_size": 1}
    return {
        "bert": (t.BertConfig(**sizes), t.BertTokenizer(pieces)),
        "distilbert": (t.DistilBertConfig(dim=8, hidden_dim=12, n_layers=2, n_heads=2), t.DistilBertTokenizer(pieces)),
        "roberta": (t.RobertaConfig(**roberta), t.RobertaTokenizer(ids([*specials, *letters, "Ġ"]), [])),
        "xlm-roberta": (
            t.XLMRobertaConfig(**roberta),
            t.XLMRobertaTokenizer([(each, -1.0) for each in [*specials, *letters, "▁"]]),
        ),
    }.get(family)


def decoder(family):
    tokenizer = base_tokenizer()
    tokenizer.chat_template = TEMPLATE
    config = copy.deepcopy(tiny_configs()[family])
    if family in ("llama", "gpt2"):
        tokenizer.pad_token = None
    if family == "phi3":
        # transformers chooses the factors of LongRoPE by the longest row of a batch, and Hayate by each row.
        config.original_max_position_embeddings = config.rope_parameters["original_max_position_embeddings"] = 32
    if family == "mistral":
        template = {"single": "> $A", "pair": "> $A >:1 $B:1", "special_tokens": [(">", tokenizer.vocab[">"])]}
        tokenizer.backend_tokenizer.post_processor = tokenizers.processors.TemplateProcessing(**template)
        tokenizer.truncation_side = "left"
    return config, tokenizer


def write_base(folder, family, head, length, labels=None):
    """`head` is that of the files: languageModel or classifier."""
    tiny_configs()
    transformers.set_seed(0)
    is_image = family in ("vit", "resnet")
    config, tokenizer = (
        (copy.deepcopy(tiny_configs()[family]), None) if is_image else encoder(family) or decoder(family)
    )
    text = config.get_text_config()
    for name, value in text.to_dict().items():
        if "drop" in name and isinstance(value, float):
            setattr(text, name, 0.0)
    if is_image:
        model_class = transformers.AutoModelForImageClassification
    elif head == "classifier":
        config.num_labels = labels
        model_class = transformers.AutoModelForSequenceClassification
    else:
        model_class = transformers.AutoModelForMaskedLM if encoder(family) else auto_class(config)
    if encoder(family):
        text.vocab_size = len(tokenizer)
    model = model_class.from_config(config, **LOADING)
    for weight in model.parameters():
        add_noise(weight)
    model.save_pretrained(f"{folder}/base")
    if tokenizer is not None:
        tokenizer.model_max_length = length
        if family == "mistral":
            tokenizer.init_kwargs["truncation_side"] = "left"
        tokenizer.save_pretrained(f"{folder}/base")


def load(model_class, folder, may_lack=(), **options):
    model, problems = model_class.from_pretrained(folder, **LOADING, output_loading_info=True, **options)
    problems["missing_keys"] = [key for key in problems["missing_keys"] if not key.startswith(may_lack)]
    assert not any(problems.values()), f"transformers reports {problems}"
    return model.eval()


def load_export(model_class, folder, base, **options):
    if base is None:
        return load(model_class, folder, **options)
    config = transformers.AutoConfig.from_pretrained(f"{folder}/base_config.json")
    model = model_class.from_pretrained(base, config=config, **LOADING)
    with warnings.catch_warnings():
        warnings.filterwarnings("error", message=".*missing adapter keys")
        return peft.PeftModel.from_pretrained(model, folder).eval().merge_and_unload()


def read_rows(folder):
    return [json.loads(line) for line in Path(folder, "data.jsonl").read_text().splitlines()]


def train(folder, problem_type, targets, center=None):
    """Trains two steps on all rows, saves the weights, and returns the losses before and after."""
    rows = read_rows(folder)
    tokenizer = transformers.AutoTokenizer.from_pretrained(f"{folder}/base")
    model = load(transformers.AutoModelForSequenceClassification, f"{folder}/base")
    # PyTorch never trains the embedding of the padding token. Hayate does if the token is in a text, as in these chats.
    model.get_input_embeddings().padding_idx = None
    batch = {"max_steps": 2, "per_device_train_batch_size": len(rows), "per_device_eval_batch_size": len(rows)}
    if problem_type == "reward":
        options = {"gradient_checkpointing": False, "center_rewards_coefficient": center, "pad_to_multiple_of": None}
        args = trl.RewardConfig(f"{folder}/trainer", **batch, **OPTIMIZER, **QUIET, **options)
        data = datasets.Dataset.from_list(rows)
        trainer = trl.RewardTrainer(model, args, train_dataset=data, eval_dataset=data, processing_class=tokenizer)
    else:
        tokenizer.pad_token = tokenizer.pad_token or tokenizer.eos_token
        model.config.get_text_config().pad_token_id = tokenizer.pad_token_id
        model.config.get_text_config().use_cache = False
        model.config.problem_type = problem_type

        def as_label(target):
            return target if problem_type.startswith("single") else torch.tensor(target).float().tolist()

        def encode(row):
            return tokenizer(row["text"], row.get("second"), truncation=True)

        data = [dict(encode(row), labels=as_label(target)) for row, target in zip(rows, targets, strict=True)]
        args = transformers.TrainingArguments(
            f"{folder}/trainer", **batch, **OPTIMIZER, **QUIET, label_names=["labels"]
        )
        trainer = transformers.Trainer(model, args, train_dataset=data, eval_dataset=data, processing_class=tokenizer)

    def evaluate():
        return trainer.evaluate(ignore_keys=["cache", "past_key_values"])["eval_loss"]

    before = evaluate()
    trainer.train()
    torch.save(model.state_dict(), f"{folder}/trained.pt")
    return {"initialLoss": before, "finalLoss": evaluate()}


def update_error(folder, export):
    """The largest difference between the weights of the export and the peer, as a share of the largest update."""
    initial, actual = (
        load(transformers.AutoModelForSequenceClassification, each).state_dict() for each in (f"{folder}/base", export)
    )
    expected = torch.load(f"{folder}/trained.pt")

    def distance(weights):
        return max((weights[key] - expected[key]).abs().max().item() for key in expected)

    return distance(actual) / distance(initial)


def scores(export, inputs, base=None):
    """What a pipeline returns for each input, in the order of the model's outputs. The inputs are padded in batches."""
    model = load_export(transformers.AutoModelForSequenceClassification, export, base)
    tokenizer = transformers.AutoTokenizer.from_pretrained(export)
    classify = transformers.pipeline("text-classification", model, tokenizer=tokenizer, top_k=None, device="cpu")
    is_chat = isinstance(inputs[0], list)
    texts = [tokenizer.apply_chat_template(each, tokenize=False) for each in inputs] if is_chat else inputs
    results = classify(texts, batch_size=4, truncation=True, add_special_tokens=not is_chat)
    return [
        [each["score"] for each in sorted(row, key=lambda each: model.config.label2id[each["label"]])]
        for row in results
    ]


@torch.no_grad()
def backbone_loss(export, length, base=None, is_export=True):
    """The loss of backbone-program.ts. The files of a language model have no pooler."""
    if is_export:
        model = load_export(transformers.AutoModel, export, base, may_lack=("pooler.",))
        assert base is not None or model.config.architectures == [type(model).__name__], model.config.architectures
    else:
        model = transformers.AutoModel.from_pretrained(export, **LOADING).eval()
    if model.main_input_name == "pixel_values":
        size = model.config.image_size
        pixels = torch.arange(size * size * 3, dtype=torch.float64).sin().float().reshape(1, size, size, 3)
        hidden = model(pixel_values=pixels.permute(0, 3, 1, 2)).last_hidden_state
        hidden = hidden.permute(0, 2, 3, 1) if hidden.dim() == 4 else hidden
    else:
        hidden = model(input_ids=5 + torch.arange(length)[None] * 7 % 20).last_hidden_state
    return (hidden.flatten() - torch.arange(hidden.numel()).sin()).square().mean().item()


if __name__ == "__main__":
    datasets.disable_progress_bars()
    serve(write_base, train, update_error, scores, backbone_loss)
