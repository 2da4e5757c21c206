import type { FastResizeOptions } from '@napi-rs/image';
import { ProgramError } from '../../errors/program-error.ts';
import type { Pixels, Transform } from '../../program/pixels.ts';
import { type Bitmap, crop, flipHorizontally, maxPixels, toGrayscale } from './bitmap.ts';
import { decodeAny, decodePlain, withDecoderSlot } from './decode.ts';
import { centerRegion, type Region, randomRegion, resizedSize, type Size } from './geometry.ts';
import { imageRs } from './libraries.ts';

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

/** The values of FastResizeFilter.Bilinear and ResizeFit.Fill. These const enums cannot be imported at run time. */
const bilinearFill = { filter: 1, fit: 1 } as unknown as Pick<FastResizeOptions, 'filter' | 'fit'>;
/** Regions with more pixels are resized in strips, because the image library makes several copies of its input. */
const maxWholePixels = 2 ** 24;
/**
 * A reusable buffer for the pixels of the region that is being resized. Reuse is faster than allocation, because the
 * first write to fresh memory is slow. A region that is too large for this buffer gets a temporary buffer.
 */
let scratch: Buffer | undefined;

/** Resizes `region` of the image to `size`. Uses bilinear interpolation with antialiasing, like Pillow. */
export function resize(image: Bitmap, size: Size, region: Region = { ...image, top: 0, left: 0 }): Bitmap {
  if (size.height * size.width > maxPixels)
    throw new RangeError(`resizing it to ${size.height} × ${size.width} exceeds the pixel limit`);
  if (region.height * region.width > maxWholePixels && size.width < region.width)
    return resize(narrowed(image, size.width, region), size);
  const { channels } = image;
  // The image library accepts raw pixels only in RGBA format, but it can decode gray and RGB image files. So prepend a
  // header that turns the pixels into an in-memory Netpbm file.
  const header = `P${channels === 1 ? 5 : 6} ${region.width} ${region.height} 255\n`;
  const bytes = header.length + region.height * region.width * channels;
  scratch ??= Buffer.alloc(4 << 20);
  const file = bytes <= scratch.length ? scratch.subarray(0, bytes) : Buffer.alloc(bytes);
  crop(image, region, file.subarray(file.write(header)));
  const { Transformer } = imageRs();
  const rgba = new Transformer(file).fastResize({ ...size, ...bilinearFill }).rawPixelsSync();
  return { ...size, channels, data: dropChannels(rgba, channels) };
}

function narrowed(image: Bitmap, width: number, region: Region): Bitmap {
  const { channels } = image;
  const data = new Uint8Array(region.height * width * channels);
  const rows = Math.ceil(2 ** 20 / region.width);
  for (let row = 0; row < region.height; row += rows) {
    const height = Math.min(rows, region.height - row);
    data.set(
      resize(image, { height, width }, { ...region, top: region.top + row, height }).data,
      row * width * channels,
    );
  }
  return { height: region.height, width, channels, data };
}

/** Keeps the first `channels` channels of each RGBA pixel. Works in place. */
function dropChannels(rgba: Uint8Array, channels: number): Uint8Array {
  const { length } = rgba;
  const view = new DataView(rgba.buffer, rgba.byteOffset, length);
  // Copy all four bytes of each pixel with one write. The next pixel's write then overwrites the unwanted channels.
  // This is safe in place, because `to` never exceeds `from`.
  for (let from = 0, to = 0; from < length; from += 4, to += channels)
    view.setInt32(to, view.getInt32(from, true), true);
  return rgba.subarray(0, (length / 4) * channels);
}
