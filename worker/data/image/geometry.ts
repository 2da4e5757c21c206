// Computes image sizes and crop regions, with the same rounding as torchvision.transforms.
import type { Pair } from '../../program/pixels.ts';

export interface Size {
  height: number;
  width: number;
}

export interface Region extends Size {
  top: number;
  left: number;
}

export function resizedSize({ height, width }: Size, size: number | Pair): Size {
  if (typeof size !== 'number') return { height: size[0], width: size[1] };
  const shorter = Math.min(height, width);
  return { height: Math.floor((size * height) / shorter), width: Math.floor((size * width) / shorter) };
}

/** Returns the region of a center crop. If the image is smaller than the crop, the region extends beyond the image. */
export function centerRegion(image: Size, [height, width]: Pair): Region {
  const offset = (margin: number) => round(margin / 2);
  return { top: offset(image.height - height), left: offset(image.width - width), height, width };
}

/** Picks a region like RandomResizedCrop (Szegedy et al. 2015). After ten failed tries, it uses a center crop. */
export function randomRegion(
  image: Size,
  { scale, ratio }: { scale: Pair; ratio: Pair },
  random: () => number,
): Region {
  const uniform = (min: number, max: number) => min + (max - min) * random();
  for (let attempt = 0; attempt < 10; attempt++) {
    const area = image.height * image.width * uniform(...scale);
    const aspect = Math.exp(uniform(Math.log(ratio[0]), Math.log(ratio[1])));
    const height = round(Math.sqrt(area / aspect));
    const width = round(Math.sqrt(area * aspect));
    if (height < 1 || width < 1 || height > image.height || width > image.width) continue;
    const top = Math.floor(uniform(0, image.height - height + 1));
    return { top, left: Math.floor(uniform(0, image.width - width + 1)), height, width };
  }
  const height = Math.min(image.height, Math.max(1, round(image.width / ratio[0])));
  const width = Math.min(image.width, Math.max(1, round(image.height * ratio[1])));
  return { top: (image.height - height) >> 1, left: (image.width - width) >> 1, height, width };
}

/** Rounds halves to even, like Python. */
function round(value: number): number {
  return value % 2 === 0.5 ? Math.floor(value) : Math.round(value);
}
