import { z } from 'zod';
import { generator } from '../engine/random.ts';
import type { Batch, DataContext } from '../program/define.ts';

export interface ImageParameters {
  /** The height and width in pixels. Images have three channels. */
  imageSize: number;
  classes: number;
  /** Multiplies the number of channels of every layer except the last. */
  width: number;
  learningRate: number;
}

type ImageContext = DataContext<Pick<ImageParameters, 'imageSize' | 'classes'>>;

/** Parameter schema of the programs that train on synthetic images. `smallest` is the network's minimum image size. */
export function imageParameters({ smallest, learningRate }: { smallest: number; learningRate: number }) {
  return z.object({
    imageSize: z.int().min(smallest).max(1024).default(224),
    classes: z.int().min(2).max(100_000).default(1000),
    width: z
      .number()
      .min(1 / 64)
      .max(16)
      .default(1),
    learningRate: z.number().positive().default(learningRate),
  });
}

export function widened(channels: number, width: number): number {
  return Math.max(1, Math.round(channels * width));
}

/** Number of distinct images. It is prime, so that over successive batches every image comes first in a batch. */
const distinct = 61;

/**
 * Synthetic [imageSize, imageSize, 3] images: class-dependent waves plus noise. The seed and step determine the global
 * batch. Batches are views of one array, so benchmarks do not measure data loading.
 */
export function* syntheticImages(context: ImageContext): Generator<Batch> {
  const { rank, batchSize, globalBatchSize, seed, startSample } = context;
  const { x, y, pixels } = ring(context);
  for (let position = startSample + rank * batchSize; ; position += globalBatchSize) {
    const first = (position + seed) % distinct;
    yield { x: x.subarray(first * pixels, (first + batchSize) * pixels), y: y.subarray(first, first + batchSize) };
  }
}

/** Generates the distinct images and repeats the first few at the end, so that a batch never has to wrap around. */
function ring({ parameters: { imageSize, classes }, batchSize, seed }: ImageContext) {
  const pixels = imageSize * imageSize * 3;
  const count = distinct + batchSize - 1;
  const x = new Float32Array(count * pixels);
  const y = new Int32Array(count);
  for (let image = 0; image < count; image++) {
    const original = image % distinct;
    if (image === original) {
      y[image] = fillImage(x.subarray(image * pixels, (image + 1) * pixels), imageSize, classes, seed, image);
    } else {
      x.copyWithin(image * pixels, original * pixels, (original + 1) * pixels);
      y[image] = y[original] as number;
    }
  }
  return { x, y, pixels };
}

function fillImage(target: Float32Array, imageSize: number, classes: number, seed: number, image: number): number {
  const random = generator(seed, image);
  const label = Math.floor(random() * classes);
  const style = generator(label);
  const across = 1 + 7 * style();
  const down = 1 + 7 * style();
  const shift = 2 * Math.PI * style();
  const radiansPerPixel = (2 * Math.PI) / imageSize;
  for (let at = 0; at < target.length; at++) {
    const pixel = Math.floor(at / 3);
    const wave = across * (pixel % imageSize) + down * Math.floor(pixel / imageSize);
    target[at] = Math.sin(radiansPerPixel * wave + (1 + (at % 3)) * shift) + random() - 0.5;
  }
  return label;
}
