"""Writes the images in this directory and reference.json, which holds what torchvision makes of them."""

import base64
import json
import tempfile
from pathlib import Path

import torch
from PIL import Image, ImageOps
from torchvision import datasets
from torchvision import transforms as T

here = Path(__file__).parent
y, x = torch.meshgrid(torch.arange(17), torch.arange(23), indexing="ij")
waves = torch.stack([128 + 100 * torch.sin(x / 5), 14.0 * y, 128 + 100 * torch.cos((x + y) / 7)], -1)
rgb = Image.fromarray(waves.byte().numpy())
rgb.save(here / "rgb.jpg", quality=95)
rgb.convert("L").save(here / "gray.jpg", quality=95)
rgb.convert("CMYK").save(here / "cmyk.jpg", quality=95)
rgb.convert("P").save(here / "palette.png")
Image.merge("RGBA", [*rgb.split(), rgb.split()[1]]).save(here / "alpha.png")
exif = Image.Exif()
exif[0x0112] = 7
rgb.save(here / "exif.jpg", quality=95, exif=exif)

cases = [(name, "resize 8", T.Resize(8)) for name in ["rgb.jpg", "gray.jpg", "cmyk.jpg", "palette.png", "alpha.png", "exif.jpg"]]
cases += [
    ("rgb.jpg", "upscale", T.Resize((22, 30))),
    ("rgb.jpg", "crop", T.CenterCrop((6, 6))),
    ("rgb.jpg", "pad", T.CenterCrop((20, 3))),
    ("rgb.jpg", "flip", T.Compose([T.RandomHorizontalFlip(1), T.CenterCrop(4)])),
    ("rgb.jpg", "grayscale", T.Compose([T.Grayscale(), T.RandomHorizontalFlip(1), T.Resize(8)])),
    ("exif.jpg", "fallback crop", T.RandomResizedCrop(6, scale=(2, 2), ratio=(2, 2))),
]
images = []
for file, name, transform in cases:
    image = transform(ImageOps.exif_transpose(Image.open(here / file)).convert("RGB"))
    shape = [image.height, image.width, len(image.getbands())]
    images.append({"file": file, "name": name, "shape": shape, "pixels": base64.b64encode(image.tobytes()).decode()})

files = "b/10.png b/9.PNG b/a/z.jpeg b/a-b/c.webp b/a/b/d.tif b/.e.jpg b/notes.txt Z/x.bmp \uff5e/1.jpg \U0001f600/1.jpg top.png"
files = files.split()
with tempfile.TemporaryDirectory() as root:
    for file in files:
        Path(root, file).parent.mkdir(parents=True, exist_ok=True)
        Path(root, file).touch()
    Path(root, "link").symlink_to("b/a")
    found = datasets.ImageFolder(root)
    samples = [f"{label} {Path(file).relative_to(root)}" for file, label in found.samples]

torch.manual_seed(0)
regions = [T.RandomResizedCrop.get_params(torch.empty(3, 375, 500), (0.08, 1), (3 / 4, 4 / 3)) for _ in range(20000)]
mean_region = dict(zip(["top", "left", "height", "width"], torch.tensor(regions).double().mean(0).tolist()))
reference = {"images": images, "files": files, "classes": found.classes, "samples": samples, "meanRegion": mean_region}
(here / "reference.json").write_text(json.dumps(reference))
