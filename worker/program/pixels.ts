/**
 * One step of image preprocessing, as in PyTorch's torchvision. Create it with a function of `transforms`.
 * @example
 * const steps: Transform[] = [transforms.resize(256), transforms.centerCrop(224)];
 */
export type Transform =
  | { kind: 'resize'; size: number | Pair }
  | { kind: 'centerCrop'; size: Pair }
  | { kind: 'randomResizedCrop'; size: Pair; scale: Pair; ratio: Pair }
  | { kind: 'randomHorizontalFlip'; p: number }
  | { kind: 'grayscale' }
  | { kind: 'normalize'; mean: readonly number[]; std: readonly number[] };

export type Pair = readonly [number, number];

/** How an image becomes a model input: RGB, then `transforms`, then `(pixel / 255 − mean) / std` per channel. */
export interface Preprocessing {
  /** Height, width and channels. */
  shape: readonly [number, number, number];
  /** All transforms except `normalize`. */
  transforms: readonly Transform[];
  /** The means of `normalize`. */
  mean: readonly number[];
  /** The standard deviations of `normalize`. */
  std: readonly number[];
}

/**
 * A decoded image, `[height, width, channels]` from 0 to 255, like the result of PyTorch's `PILToTensor`. It is
 * sent to the device as uint8 and normalized there. Edit it in place: a copy lacks `preprocessing` and fails the job.
 * @example
 * const invert = (image: Pixels) => image.forEach((value, at) => (image[at] = 255 - value));
 */
export type Pixels = Uint8Array & {
  /** The shape, and the normalization that is still to be applied. */
  readonly preprocessing: Preprocessing;
};

export function isPixels(data: unknown): data is Pixels {
  return data instanceof Uint8Array && 'preprocessing' in data;
}

/** Returns the per-channel `scale` and `offset` that express the normalization as `pixel × scale + offset`. */
export function affineOf({ mean, std }: Preprocessing): { scale: Float32Array; offset: Float32Array } {
  return {
    scale: Float32Array.from(std, (each) => 1 / (255 * each)),
    offset: Float32Array.from(mean, (each, channel) => -each / (std[channel] as number)),
  };
}

/** Normalizes an image on the host. This is needed for images that the device does not normalize, such as targets. */
export function normalized(pixels: Pixels): Float32Array {
  const { scale, offset } = affineOf(pixels.preprocessing);
  const result = new Float32Array(pixels.length);
  for (let at = 0; at < result.length; at++) {
    const channel = at % scale.length;
    result[at] = Math.fround((pixels[at] as number) * (scale[channel] as number)) + (offset[channel] as number);
  }
  return result;
}
