"""Writes fixtures/tokenizers.json: the ids that AutoTokenizer gives for settings of tokenizer_config.json.

Usage: python tokenizer_reference.py, with the versions of requirements.txt.
"""

import json
import tempfile
from pathlib import Path

import tokenizers
import transformers
from tokenizers import decoders, models, normalizers, pre_tokenizers, processors, trainers

TEXTS = [
    "the sky is blue",
    " The  12 cafe\u0301s DON'T\n\nsee 疾風 theSky",
    "<s>the <think> sky</think>blue <extra> is<pad><image></s> a",
]
CORPUS = [*TEXTS[:2], "the café is 12  12"] * 20
FILLER = 100_001


def byte_level():
    tokenizer = tokenizers.Tokenizer(models.BPE())
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False)
    alphabet = pre_tokenizers.ByteLevel.alphabet()
    trainer = trainers.BpeTrainer(vocab_size=310, initial_alphabet=alphabet, special_tokens=["<s>", "</s>"])
    tokenizer.train_from_iterator(CORPUS, trainer)
    steps = [pre_tokenizers.Digits(individual_digits=True), pre_tokenizers.ByteLevel(add_prefix_space=False)]
    tokenizer.pre_tokenizer = pre_tokenizers.Sequence(steps)
    tokenizer.decoder = decoders.ByteLevel()
    tokenizer.add_tokens(["</think>"])
    return tokenizer


def sentence_piece():
    tokenizer = tokenizers.Tokenizer(models.BPE(unk_token="<unk>", byte_fallback=True, fuse_unk=True))
    tokenizer.normalizer = normalizers.Sequence([normalizers.Prepend("▁"), normalizers.Replace(" ", "▁")])
    specials = ["<unk>", "<s>", "</s>", *(f"<0x{byte:02X}>" for byte in range(256))]
    tokenizer.train_from_iterator(CORPUS, trainers.BpeTrainer(vocab_size=310, special_tokens=specials))
    tokenizer.post_processor = processors.TemplateProcessing(single="<s> $A", special_tokens=[("<s>", 1)])
    saved = json.loads(tokenizer.to_str())
    return tokenizers.Tokenizer.from_str(json.dumps({**saved, "added_tokens": saved["added_tokens"][:3]}))


def word_piece():
    tokenizer = tokenizers.BertWordPieceTokenizer()
    tokenizer.train_from_iterator([*CORPUS, "The DON"], vocab_size=90)
    return tokenizer


def token(content, **options):
    flags = dict.fromkeys(["lstrip", "rstrip", "normalized", "single_word", "special"], False)
    return {"content": content, **flags, **options}


def case(name, file, model_type, config, **other_files):
    return {"name": name, "file": file, "files": {"config": {"model_type": model_type}, "tokenizer_config": config, **other_files}}


FILES = {each.__name__: json.loads(each().to_str()) for each in (byte_level, sentence_piece, word_piece)}
DECODER = {"0": token("<s>", special=True), "311": token("<think>"), "400": token("<extra>", lstrip=True, rstrip=True)}
NAMED = {"eos_token": "</s>", "pad_token": "<pad>", "image_token": "<image>"}
LEGACY = {"special_tokens_map": {"eos_token": token("<pad>")}, "added_tokens": {"<think>": 311}}
FAST, GPT2, LLAMA = ({"tokenizer_class": name} for name in ["PreTrainedTokenizerFast", "GPT2Tokenizer", "LlamaTokenizerFast"])
CASES = [
    case("added_tokens_decoder", "byte_level", "llama", {**FAST, "added_tokens_decoder": DECODER}),
    case("added_tokens_decoder of Qwen3", "byte_level", "qwen3", {"added_tokens_decoder": DECODER}),
    case("other options for a token", "byte_level", "llama", {**FAST, "added_tokens_decoder": {"1": token("</s>", rstrip=True)}}),
    case("named tokens", "byte_level", "llama", {**FAST, **NAMED, "additional_special_tokens": ["<extra>"]}),
    case("a list of extra tokens", "byte_level", "llama", {**FAST, "extra_special_tokens": ["<extra>", "<think>"]}),
    case("extra tokens with names", "byte_level", "llama", {**FAST, "extra_special_tokens": {"more_token": "<extra>"}}),
    case("saved names", "byte_level", "llama", {**FAST, "model_specific_special_tokens": {"more": "<extra>"}}),
    case("older files", "byte_level", "llama", {**FAST, "eos_token": "</s>"}, **LEGACY),
    case("older files beside newer settings", "byte_level", "llama", {**FAST, "added_tokens_decoder": DECODER}, **LEGACY),
    case("add_bos_token", "byte_level", "llama", {**FAST, "bos_token": "<s>", "add_bos_token": True}),
    case("add_eos_token", "sentence_piece", "llama", {**LLAMA, "add_bos_token": False, "add_eos_token": True}),
    case("a class that is ignored", "byte_level", "qwen2", FAST),
    case("a class that cannot read the file", "byte_level", "llama", LLAMA),
    case("do_lower_case", "word_piece", "bert", {"do_lower_case": False}),
    case("strip_accents", "word_piece", "bert", {"strip_accents": False, "tokenize_chinese_chars": False}),
    case("the defaults of BERT", "word_piece", "bert", {}),
    case("the defaults of Gemma", "sentence_piece", "gemma3_text", {}),
    case("the defaults of Qwen3.5", "byte_level", "qwen3_5_text", {}),
    *(case(f"GPT-2's class in {kind}", "byte_level", kind, GPT2) for kind in ["llama", "phi3"]),
    *(case(f"Llama's class in {kind}", "sentence_piece", kind, LLAMA) for kind in ["llama", "mistral"]),
    *(case(f"add_prefix_space in {kind}", "byte_level", kind, {"add_prefix_space": True}) for kind in ["gpt2", "qwen2", "llama"]),
    case("no add_prefix_space", "sentence_piece", "llama", {**LLAMA, "add_prefix_space": False}),
    case("legacy", "sentence_piece", "llama", {**LLAMA, "legacy": True}),
    {**case("fix_mistral_regex", "byte_level", "mistral", {**FAST, "fix_mistral_regex": True}), "filler": FILLER},
]

for each in CASES:
    tokenizer = json.loads(json.dumps(FILES[each["file"]]))
    vocab = tokenizer["model"]["vocab"]
    # transformers corrects only large vocabularies.
    vocab.update({f"filler{at}": at for at in range(len(vocab), each.get("filler", 0))})
    with tempfile.TemporaryDirectory() as folder:
        for name, content in {**each["files"], "tokenizer": tokenizer}.items():
            Path(folder, f"{name}.json").write_text(json.dumps(content))
        loaded = transformers.AutoTokenizer.from_pretrained(folder)
    each.update(ids=loaded(TEXTS)["input_ids"], specialTokens=loaded.special_tokens_map)

result = json.dumps({"texts": TEXTS, "tokenizers": FILES, "cases": CASES}, separators=(",", ":"))
Path(__file__).with_name("fixtures").joinpath("tokenizers.json").write_text(result + "\n")
