"""The peer of ../peers.test.ts. `write FOLDER` saves datasets with `datasets`, and prints the rows that it reads back.
`tokenizer FOLDER WORD...` saves a tokenizer for BERT.
`classify TASK MODEL INPUT...` prints the probabilities of a `transformers` pipeline."""
import json
import os
import sys


def write(folder):
    import datasets
    from PIL import Image

    texts = ["plain", "a, b", 'a "quote"', "two\nlines", "cr\r\nlf", " padded ", "é 疾風 🌪", "a/b\\c", "[not json"]
    turn = lambda role, content: {"role": role, "content": content}
    chat = lambda text, answer="yes": [turn("user", text), turn("assistant", answer)]
    names = ["positive", "negative", "absent", "neutral"]
    named = datasets.Features({"text": datasets.Value("string"), "label": datasets.ClassLabel(names=names)})
    labelled = [{"text": text, "label": [0, 1, 3][at % 3]} for at, text in enumerate(texts)]
    sets = {
        "named": datasets.Dataset.from_list(labelled, features=named),
        "strings": datasets.Dataset.from_list([row | {"label": names[row["label"]]} for row in labelled]),
        "text": datasets.Dataset.from_dict({"text": texts}),
        "completions": datasets.Dataset.from_dict({"prompt": texts, "completion": texts[::-1]}),
        "chats": datasets.Dataset.from_dict({"messages": [chat(text) for text in texts]}),
        "pairs": datasets.Dataset.from_list([{"chosen": chat(text), "rejected": chat(text, "no")} for text in texts]),
    }
    # `Json` keeps messages with different keys as they are, where a struct would fill in nulls.
    for name in ["chats", "pairs"]:
        as_json = datasets.Features({column: datasets.List(datasets.Json()) for column in sets[name].column_names})
        sets[f"json-{name}"] = datasets.Dataset.from_list(list(sets[name]), features=as_json)
    formats = {
        "parquet": ("parquet", lambda data, path: data.to_parquet(path, batch_size=4)),
        "jsonl": ("json", lambda data, path: data.to_json(path)),
        "jsonl.gz": ("json", lambda data, path: data.to_json(path)),
        "json": ("json", lambda data, path: data.to_json(path, lines=False, orient="records", indent=1)),
        "csv": ("csv", lambda data, path: data.to_csv(path)),
    }
    files = []
    for name, data in sets.items():
        for extension, (loader, save) in formats.items():
            path = f"{folder}/{name}.{extension}"
            save(data, path)
            read = datasets.load_dataset(loader, data_files=path, split="train", cache_dir=f"{folder}/cache")
            files.append({"path": path, "rows": list(read), "names": getattr(read.features.get("label"), "names", None)})
    sets["text"].save_to_disk(f"{folder}/arrow")
    for at, name in enumerate(["b", "10", "9", "b"]):
        os.makedirs(f"{folder}/images/{name}", exist_ok=True)
        Image.new("RGB", (8, 8)).save(f"{folder}/images/{name}/{at}.png")
    images = datasets.load_dataset("imagefolder", data_dir=f"{folder}/images", cache_dir=f"{folder}/cache")["train"]
    return {"files": files, "images": {"names": images.features["label"].names, "labels": list(images["label"])}}


def tokenizer(folder, *words):
    import transformers

    transformers.BertTokenizer(vocab={word: at for at, word in enumerate(words)}).save_pretrained(folder)


def classify(task, model, *inputs):
    import transformers

    results = transformers.pipeline(task, model, device="cpu")(list(inputs), top_k=100)
    return [{each["label"]: each["score"] for each in result} for result in results]


print(json.dumps({"write": write, "tokenizer": tokenizer, "classify": classify}[sys.argv[1]](*sys.argv[2:])))
