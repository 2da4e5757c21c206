"""Writes seeded inputs of `npm run bench -- features` into the working directory: python inputs.py SCALE"""

import io
import json
import os
import pydoc_data.topics
import sys
import tarfile

import datasets
import numpy as np
import pandas
import tokenizers
import transformers
from PIL import Image

scale = float(sys.argv[1])
random = np.random.default_rng(0)


def count(usual):
    return max(40, round(usual * scale))


rows = count(40_000)
table = pandas.DataFrame(random.normal(size=(rows, 28)).round(4), columns=[f"c{at}" for at in range(28)])
table["city"] = random.choice(["Lyon", "Paris, 5e", "Nice"], rows)
table["label"] = random.integers(2, size=rows)
table.to_csv("table.csv", index=False)
table.head(count(10_000)).to_parquet("table.parquet", row_group_size=5000)
random.integers(1000, size=count(200_000), dtype=np.uint16).tofile("tokens.bin")

# The words of Python's manual, so that the tokenizer has ordinary work.
words = " ".join(pydoc_data.topics.topics.values()).split()


def sentence(length):
    start = random.integers(len(words) - length)
    return " ".join(words[start : start + length])


def write_rows(name, row):
    with open(name, "w", encoding="utf-8") as file:
        file.writelines(json.dumps(row(at)) + "\n" for at in range(count(2000)))


def turn(role):
    return {"role": role, "content": sentence(40)}


write_rows("texts.jsonl", lambda at: {"text": sentence(100), "label": at % 3})
write_rows("chats.jsonl", lambda _: {"messages": [turn("user"), turn("assistant")]})
write_rows(
    "pairs.jsonl", lambda _: {"prompt": sentence(30), "chosen": " " + sentence(30), "rejected": " " + sentence(30)}
)

bpe = tokenizers.ByteLevelBPETokenizer()
bpe.train_from_iterator(words, vocab_size=4000, special_tokens=["<pad>", "<end>"], show_progress=False)
template = "{% for m in messages %}{{ m.role }}\n{{ m.content }}<end>{% endfor %}"
transformers.PreTrainedTokenizerFast(
    tokenizer_object=tokenizers.Tokenizer.from_str(bpe.to_str()),
    pad_token="<pad>",
    eos_token="<end>",
    chat_template=template + "{% if add_generation_prompt %}assistant\n{% endif %}",
).save_pretrained("llama")
sizes = {"hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 2, "num_attention_heads": 2}
llama = transformers.LlamaConfig(vocab_size=4000, pad_token_id=0, eos_token_id=1, **sizes)
transformers.LlamaForCausalLM(llama).save_pretrained("llama")
transformers.ViTModel(transformers.ViTConfig(image_size=32, patch_size=8, **sizes)).save_pretrained("vit")
with open("vit/preprocessor_config.json", "w", encoding="utf-8") as file:
    json.dump({"image_processor_type": "ViTImageProcessor", "size": {"height": 32, "width": 32}}, file)

images = []
with tarfile.open("images.tar", "w") as tar:
    for at in range(count(1000)):
        encoded = io.BytesIO()
        Image.fromarray(random.integers(256, size=(8, 8, 3), dtype=np.uint8)).resize((96, 96)).save(encoded, "JPEG")
        images.append({"image": {"bytes": encoded.getvalue(), "path": None}, "label": at % 2})
        os.makedirs(f"images/{at % 2}", exist_ok=True)
        with open(f"images/{at % 2}/{at}.jpg", "wb") as file:
            file.write(encoded.getvalue())
        for extension, content in {"jpg": encoded.getvalue(), "cls": b"%d" % (at % 2)}.items():
            entry = tarfile.TarInfo(f"{at}.{extension}")
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
features = datasets.Features({"image": datasets.Image(), "label": datasets.ClassLabel(names=["even", "odd"])})
datasets.Dataset.from_list(images, features).to_parquet("images.parquet", batch_size=100)
