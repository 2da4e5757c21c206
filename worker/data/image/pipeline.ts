import { ProgramError } from '../../errors/program-error.ts';
import type { Pixels, Transform } from '../../program/pixels.ts';
import { type Bitmap, crop, flipHorizontally, toGrayscale } from './bitmap.ts';
import { decodeAny, decodePlain, withDecoderSlot } from './decode.ts';
import { centerRegion, randomRegion, resizedSize } from './geometry.ts';
import { resize } from './resize.ts';

/**
 * Decodes a JPEG, PNG, WebP or TIFF file to RGB, applies its EXIF orientation and then `transforms`, like PyTorch's
 * `decode_image` and `Compose`. The model receives `[height, width, channels]`, from 0 to 1 unless it is normalized.
 * @throws if the file is corrupt or has more than 89 million pixels.
 * @param random the generator that the dataset passes with each sample; required by random transforms
 * @example
 * const toSample = async (jpeg: Uint8Array, random: () => number): Promise<Batch> => ({
 *   x: await decodeImage(jpeg, [transforms.randomResizedCrop(224)], random),
 * });
 */
export async function decodeImage(
  bytes: Uint8Array,
  transforms: readonly Transform[] = [],
  random: () => number = missingRandom,
): Promise<Pixels> {
  checkTransforms(transforms);
  if (!(bytes instanceof Uint8Array)) throw new TypeError(`decodeImage needs a Uint8Array, not ${typeof bytes}`);
  return toPixels(await withDecoderSlot(() => applyTransforms(bytes, transforms, random)), transforms);
}

function missingRandom(): never {
  throw new ProgramError('badOption', 'a random transform needs the random generator of its sample; pass it on');
}

/** Throws {@link ProgramError} if the transforms cannot be composed. */
export function checkTransforms(transforms: readonly Transform[]): void {
  const invalid = (problem: string) => new ProgramError('badOption', problem);
  if (!transforms?.every?.((each) => typeof each?.kind === 'string'))
    throw invalid('transforms must be a list such as [transforms.resize(256), transforms.centerCrop(224)]');
  const channels = transforms.some(({ kind }) => kind === 'grayscale') ? 1 : 3;
  for (const [at, each] of transforms.entries()) {
    if (each.kind !== 'normalize') continue;
    if (at < transforms.length - 1) throw invalid('transforms.normalize must be the last transform');
    if ([each.mean, each.std].some(({ length }) => length !== 1 && length !== channels))
      throw invalid(`transforms.normalize needs one mean and std per channel, and the images have ${channels}`);
  }
}

export async function applyTransforms(
  source: Uint8Array | Bitmap,
  transforms: readonly Transform[],
  random: () => number = missingRandom,
): Promise<Bitmap> {
  const decoded = source instanceof Uint8Array ? (decodePlain(source) ?? (await decodeAny(source))) : source;
  return transforms.reduce((image, transform) => apply(image, transform, random), decoded);
}

function apply(image: Bitmap, transform: Transform, random: () => number): Bitmap {
  switch (transform.kind) {
    case 'resize':
      return resize(image, resizedSize(image, transform.size));
    case 'randomResizedCrop':
      return resize(image, resizedSize(image, transform.size), randomRegion(image, transform, random));
    case 'centerCrop':
      return crop(image, centerRegion(image, transform.size));
    case 'randomHorizontalFlip':
      return random() < transform.p ? flipHorizontally(image) : image;
    case 'grayscale':
      return toGrayscale(image);
    case 'normalize':
      return image;
  }
}

/** Returns the image's unnormalized bytes. The result's `preprocessing` holds the mean and std for normalizing. */
export function toPixels({ data, height, width, channels }: Bitmap, transforms: readonly Transform[]): Pixels {
  const { mean = [0], std = [1] } = transforms.find((each) => each.kind === 'normalize') ?? {};
  const perChannel = (values: readonly number[]) =>
    values.length === channels ? values : Array<number>(channels).fill(values[0] as number);
  const preprocessing = {
    shape: [height, width, channels] as const,
    transforms: transforms.filter(({ kind }) => kind !== 'normalize'),
    mean: perChannel(mean),
    std: perChannel(std),
  };
  // Cached images are in shared memory. Copy them, because the training program may modify the result.
  const view = new Uint8Array(data.buffer, data.byteOffset, data.length);
  return Object.assign(data.buffer instanceof SharedArrayBuffer ? view.slice() : view, { preprocessing });
}
