import type { Sharp, SharpOptions } from 'sharp';
import { ProgramError, textOf } from '../../program/program-error.ts';
import type { Bitmap } from './bitmap.ts';
import type { Region, Size } from './geometry.ts';

/** The bytes of an image file, or its pixels. */
export type Image = Uint8Array | Bitmap;

/** Pillow's threshold for decompression bombs: 256 MiB of RGB. */
const maxPixels = 89_478_485;
/** Like Pillow, ignores ICC profiles and the decoder warnings that many valid photographs cause. */
const decoding: SharpOptions = { autoOrient: true, ignoreIcc: true, failOn: 'error', limitInputPixels: maxPixels };

let loading: ReturnType<typeof loadSharp> | undefined;

async function loadSharp() {
  const { default: sharp } = await import('sharp').catch((cause: unknown) => {
    throw new ProgramError('moduleFailed', `the image decoder cannot be loaded: ${textOf(cause)}`, { cause });
  });
  // Images are decoded in parallel, and no operation is repeated.
  sharp.concurrency(1);
  sharp.cache(false);
  return sharp;
}

async function open(image: Image): Promise<Sharp> {
  loading ??= loadSharp();
  const sharp = await loading;
  if (image instanceof Uint8Array) return sharp(image, decoding);
  const { data, ...raw } = image;
  return sharp(data, { raw }).toColourspace(raw.channels === 1 ? 'b-w' : 'srgb');
}

async function render(pipeline: Sharp): Promise<Bitmap> {
  const { data, info } = await pipeline.removeAlpha().raw().toBuffer({ resolveWithObject: true });
  return { data, height: info.height, width: info.width, channels: info.channels as Bitmap['channels'] };
}

/** Decodes to upright RGB. Rejects if the file is corrupt or too large. */
export async function decode(image: Image): Promise<Bitmap> {
  return image instanceof Uint8Array ? render(await open(image)) : image;
}

/** Resizes the image or a region of it. `plan` gets the upright size. */
export async function resample(image: Image, plan: (size: Size) => { region?: Region; size: Size }): Promise<Bitmap> {
  // Decoding and resizing in one pass skips the rows below the region, so it would not notice truncation. It would also
  // premultiply alpha, which torchvision drops.
  const source = isCompleteJpeg(image) ? image : await decode(image);
  const pipeline = await open(source);
  const { region, size } = plan(source instanceof Uint8Array ? (await pipeline.metadata()).autoOrient : source);
  if (size.height * size.width > maxPixels)
    throw new RangeError(`resizing it to ${size.height} × ${size.width} exceeds the pixel limit`);
  if (region !== undefined) pipeline.extract(region);
  return render(pipeline.resize({ ...size, fit: 'fill', kernel: 'linear', fastShrinkOnLoad: false }));
}

function isCompleteJpeg(image: Image): boolean {
  if (!(image instanceof Uint8Array)) return false;
  return image[0] === 0xff && image[1] === 0xd8 && image.at(-2) === 0xff && image.at(-1) === 0xd9;
}

/** Enough to keep libuv's pool busy. */
let freeSlots = 2 * (Number(process.env['UV_THREADPOOL_SIZE']) || 4);
const waiting: (() => void)[] = [];

/** Limits the number of full-size images that this thread holds, however many samples are prefetched. */
export async function withDecoderSlot<T>(body: () => Promise<T>): Promise<T> {
  if (freeSlots-- <= 0) await new Promise<void>((resolve) => waiting.push(resolve));
  try {
    return await body();
  } finally {
    freeSlots++;
    waiting.shift()?.();
  }
}
