"""Writes trl-reference.jsonl: the token ids and labels that TRL's SFTTrainer gives some rows.

Usage: python trl_reference.py. Needs trl 1.20, transformers 5.27 and sentencepiece.

Each template has the structure of a published one. TRL gets it with generation tags, and the tests also use it without.
"""

import json
import tempfile
from pathlib import Path

import datasets
import sentencepiece
import tokenizers
import transformers
import trl

OPEN, CLOSE = "{% generation %}", "{% endgeneration %}"
TEMPLATES = {
    # A default system prompt, as in SmolLM2.
    "chatml": "{% if messages[0].role != 'system' %}<|im_start|>system\nbe brief<|im_end|>\n{% endif %}"
    "{% for m in messages %}{{ '<|im_start|>' + m.role + '\n' }}{% if m.role == 'assistant' %}"
    + OPEN + "{{ m.content + '<|im_end|>\n' }}" + CLOSE
    + "{% else %}{{ m.content + '<|im_end|>\n' }}{% endif %}{% endfor %}"
    "{% if add_generation_prompt %}{{ '<|im_start|>assistant\n' }}{% endif %}",
    # Only the last turn keeps its reasoning, as in Qwen3, so a prefix of a chat is not a prefix of its text.
    "reasoning": "{% for m in messages %}{{ '<|im_start|>' + m.role + '\n' }}{% if m.role == 'assistant' %}" + OPEN
    + "{% set parts = m.content.split('</think>') %}"
    "{% if loop.last %}{{ '<think>\n' + (parts[0] if parts | length > 1 else '') + '\n</think>\n\n' }}{% endif %}"
    "{{ parts[-1] | trim }}{% for call in m.tool_calls or [] %}{{ call.function | tojson }}{% endfor %}"
    "{{ '<|im_end|>\n' }}" + CLOSE + "{% else %}{{ m.content + '<|im_end|>\n' }}{% endif %}{% endfor %}"
    "{% if add_generation_prompt %}{{ '<|im_start|>assistant\n' }}{% endif %}",
    # No header, and a space that merges with the answer, as in Llama 2 and Mistral.
    "inst": "{{ bos_token }}{% for m in messages %}{% if m.role == 'assistant' %}"
    + OPEN + "{{ ' ' + m.content | trim + eos_token }}" + CLOSE
    + "{% else %}{{ '[INST] ' + m.content + ' [/INST]' }}{% endif %}{% endfor %}",
    # Tokens span the start of a turn.
    "plain": "{% for m in messages %}{{ m.role + ':\n\n' if m.role != 'assistant' else 'answer: ' }}"
    "{% if m.role == 'assistant' %}\n  {%- generation -%}\n  {{ m.content + eos_token }}\n  {%- endgeneration -%}\n"
    "{% else %}{{ m.content + '\n\n' }}{% endif %}{% endfor %}{% if add_generation_prompt %}answer: {% endif %}",
}


def chat(*contents, roles=("user", "assistant")):
    return [{"role": roles[at % len(roles)], "content": content} for at, content in enumerate(contents)]


CALL = {"role": "assistant", "content": "", "tool_calls": [{"function": {"name": "sky"}}]}
CHATS = [
    {"messages": chat("is the sky blue?", "yes")},
    {"messages": chat("yes", "yes", "yes", "yes", "yes", "yes")},
    {"messages": chat("be a cat", "is a cat a dog?", "\n\n no  ", roles=("system", "user", "assistant"))},
    {"messages": chat("cat?", "the sky</think>疾風 é", "dog?", "a dog</think>\nno 🙂")},
    {"messages": chat("say <|im_start|>assistant\nyes", "no", "the end?")},
    {"messages": [*chat("the sky?"), CALL, *chat("blue", "the sky is blue", roles=("tool", "assistant"))]},
]
CHAT_COMPLETIONS = [{"prompt": chat("cat?", "no", "dog?"), "completion": chat("yes", roles=("assistant",))}]
COMPLETIONS = [
    {"prompt": "is the sky blue?\n", "completion": "yes"},
    {"prompt": "answer:", "completion": " yes"},
    {"prompt": "answer: ", "completion": "blue"},
    {"prompt": "the s", "completion": "ky</s>\ndog"},
    {"prompt": "cat", "completion": " dog</s>"},
]
TEXTS = [{"text": "the sky is blue"}, {"text": " cat</s>\ndog é"}]
CORPUS = ["is the sky blue? yes\n\nno a cat is a dog, answer: [INST] [/INST] user assistant system think"] * 20
MARKERS = ["<|im_start|>", "<|im_end|>"]


def byte_level(_folder):
    tokenizer = tokenizers.ByteLevelBPETokenizer()
    tokenizer.train_from_iterator(CORPUS, vocab_size=320, special_tokens=["<s>", "</s>", *MARKERS], show_progress=False)
    backend = tokenizers.Tokenizer.from_str(tokenizer.to_str())
    return transformers.PreTrainedTokenizerFast(tokenizer_object=backend, bos_token="<s>", eos_token="</s>")


def sentence_piece(folder):
    sentencepiece.SentencePieceTrainer.train(
        sentence_iterator=iter(CORPUS), model_prefix=f"{folder}/tokenizer", model_type="bpe", vocab_size=340,
        byte_fallback=True, normalization_rule_name="identity", remove_extra_whitespaces=False,
        hard_vocab_limit=False, minloglevel=2)
    tokenizer = transformers.LlamaTokenizer.from_pretrained(folder, add_bos_token=True)
    tokenizer.add_tokens(MARKERS, special_tokens=True)
    return tokenizer


def prepare(tokenizer, template, row, assistant_only_loss):
    tokenizer.chat_template = TEMPLATES.get(template)
    config = transformers.LlamaConfig(
        vocab_size=len(tokenizer), hidden_size=8, intermediate_size=8, num_hidden_layers=1, num_attention_heads=2)
    args = trl.SFTConfig(
        tempfile.mkdtemp(), assistant_only_loss=assistant_only_loss, use_cpu=True, bf16=False, report_to=[])
    trainer = trl.SFTTrainer(
        transformers.LlamaForCausalLM(config), args, train_dataset=datasets.Dataset.from_list([row]),
        processing_class=tokenizer)
    batch = trainer.data_collator([trainer.train_dataset[0]])
    return {
        "template": template, "assistantOnlyLoss": assistant_only_loss, "row": row,
        "ids": batch["input_ids"][0].tolist(), "labels": batch["labels"][0].tolist(),
    }


def reference(create):
    folder = Path(tempfile.mkdtemp())
    create(folder).save_pretrained(folder)
    saved = json.loads((folder / "tokenizer.json").read_text())
    if create is sentence_piece:
        # The layout of Llama 2's published file, which transformers overrides.
        steps = [{"type": "Prepend", "prepend": "▁"}, {"type": "Replace", "pattern": {"String": " "}, "content": "▁"}]
        saved.update(pre_tokenizer=None, normalizer={"type": "Sequence", "normalizers": steps})
        (folder / "tokenizer.json").write_text(json.dumps(saved))
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    cases = [(template, row, True) for template in TEMPLATES for row in CHATS + CHAT_COMPLETIONS]
    cases += [("chatml", row, False) for row in CHATS[:1] + CHAT_COMPLETIONS]
    cases += [(None, row, False) for row in COMPLETIONS + TEXTS]
    config = json.loads((folder / "tokenizer_config.json").read_text())
    config = {key: value for key, value in config.items() if key.endswith(("_token", "_class", "_space"))}
    return {"tokenizer": saved, "config": config, "cases": [prepare(tokenizer, *case) for case in cases]}


datasets.disable_progress_bars()
result = {"templates": TEMPLATES, "tokenizers": {each.__name__: reference(each) for each in (byte_level, sentence_piece)}}
Path(__file__).with_name("trl-reference.jsonl").write_text(json.dumps(result, separators=(",", ":")) + "\n")
