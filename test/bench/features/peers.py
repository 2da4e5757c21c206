"""Prints the CPU seconds of a peer's work, without its imports: python peers.py NAME [FILE...]"""

import sys
import time


def lstm():
    """One warm step of the LSTM of layers-program.ts, with 500 time steps."""
    import torch

    model = torch.nn.ModuleList([torch.nn.Embedding(1000, 8), torch.nn.LSTM(8, 32), torch.nn.Linear(32, 2)])
    embedding, recurrent, head = model
    optimizer = torch.optim.Adam(model.parameters(), fused=True)
    tokens = torch.randint(1000, (500, 16))
    labels = torch.arange(16) % 2

    def step():
        optimizer.zero_grad()
        outputs, _ = recurrent(embedding(tokens))
        torch.nn.functional.cross_entropy(head(outputs[-1]), labels).backward()
        optimizer.step()

    # Gradients vanish over 500 steps, and denormal numbers are slow. XLA flushes them to zero too.
    torch.set_flush_denormal(True)
    seconds_of(step, 20)
    return seconds_of(step, 500)


def csv(file):
    import pandas

    return seconds_of(lambda: pandas.read_csv(file))


def text(file, tokenizer_file):
    import json

    import tokenizers

    def tokenize():
        with open(file, encoding="utf-8") as lines:
            texts = [json.loads(line)["text"] for line in lines]
        tokenizers.Tokenizer.from_file(tokenizer_file).encode_batch_fast(texts)

    return seconds_of(tokenize)


def seconds_of(work, repeats=1):
    start = time.process_time()
    for _ in range(repeats):
        work()
    return (time.process_time() - start) / repeats


print({"lstm": lstm, "csv": csv, "text": text}[sys.argv[1]](*sys.argv[2:]))
