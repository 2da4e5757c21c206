"""The PyTorch side of `npm run bench -- data`.

    data_loader.py write FOLDER IMAGES
    data_loader.py measure FOLDER WORKERS BATCH_SIZE WARMUP_SECONDS SECONDS
"""

import json
import random
import sys
import time
from pathlib import Path


def write(folder, count):
    """Writes 500 x 375 crops of scikit-learn's two photographs, one class for each."""
    from PIL import Image
    from sklearn.datasets import load_sample_images

    generator = random.Random(0)
    photographs = load_sample_images().images
    for label, pixels in enumerate(photographs):
        directory = Path(folder, str(label))
        directory.mkdir(parents=True)
        for index in range(count // len(photographs)):
            top = generator.randint(0, pixels.shape[0] - 375)
            left = generator.randint(0, pixels.shape[1] - 500)
            Image.fromarray(pixels[top : top + 375, left : left + 500]).save(directory / f"{index}.jpg", quality=90)


def measure(folder, workers, batch_size, warmup_seconds, seconds):
    from torch.utils.data import DataLoader, RandomSampler
    from torchvision import datasets, transforms

    steps = [transforms.RandomResizedCrop(224), transforms.RandomHorizontalFlip(), transforms.PILToTensor()]
    dataset = datasets.ImageFolder(folder, transforms.Compose(steps))
    # One long epoch, so that the workers are never restarted.
    sampler = RandomSampler(dataset, num_samples=10**9)
    batches = iter(DataLoader(dataset, batch_size, sampler=sampler, num_workers=workers))

    def rate(duration):
        images, start = 0, time.perf_counter()
        while time.perf_counter() - start < duration:
            # The workers finish their batches at about the same time, so only whole rounds are counted.
            images += sum(len(next(batches)[1]) for _ in range(workers))
        return images / (time.perf_counter() - start)

    rate(warmup_seconds)
    print(json.dumps(rate(seconds)))


if __name__ == "__main__":
    command, path, *numbers = sys.argv[1:]
    {"write": write, "measure": measure}[command](path, *map(int, numbers))
