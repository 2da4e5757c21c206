import type { SharpOptions } from 'sharp';
import { type Bitmap, maxPixels, toRgb } from './bitmap.ts';
import { plainHeader } from './header.ts';
import { imageRs, libvips } from './libraries.ts';

/** This decoder makes several copies of the pixels. */
const maxPlainPixels = 2 ** 24;
/** The limit of JPEG. Decoders and filters keep many rows, and tables for each row and column. */
const maxSide = 65_535;

/** Decodes an ordinary JPEG or PNG file to RGB on this thread. Undefined if it needs {@link decodeAny}. */
export function decodePlain(bytes: Uint8Array): Bitmap | undefined {
  const header = plainHeader(Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length));
  if (header === undefined) return undefined;
  const { height, width } = header;
  if (height * width > maxPlainPixels || Math.max(height, width) > maxSide) return undefined;
  const { Transformer } = imageRs();
  try {
    const data = new Transformer(bytes).rawPixelsSync();
    const channels = data.length / (height * width);
    return channels === 1 || channels === 3 ? toRgb({ height, width, channels, data }) : undefined;
  } catch {
    return undefined;
  }
}

/** Like Pillow, ignores ICC profiles and the decoder warnings that many valid photographs cause. */
const options: SharpOptions = { autoOrient: true, ignoreIcc: true, failOn: 'error', limitInputPixels: maxPixels };

/** JPEG, PNG, WebP, TIFF and GIF. libvips would also render SVG, whose size does not bound the work. */
const signatures = /^(ffd8ff|89504e47|52494646.{8}57454250|49492[ab]00|4d4d002[ab]|47494638)/;

/** Decodes to upright RGB on libuv's pool. Rejects if the file is corrupt or too large. */
export async function decodeAny(bytes: Uint8Array): Promise<Bitmap> {
  if (!signatures.test(Buffer.from(bytes.subarray(0, 12)).toString('hex')))
    throw new Error('it has an unsupported image format; use JPEG, PNG, WebP or TIFF');
  const image = libvips()(bytes, options);
  const { height, width, channels, depth } = await image.metadata();
  // An interlaced file is decoded as a whole, with all its channels and bits.
  const bytesPerPixel = channels * (depth.endsWith('char') ? 1 : depth.endsWith('short') ? 2 : 8);
  if (Math.max(height, width) > maxSide || height * width * bytesPerPixel > 4 * maxPixels)
    throw new RangeError(
      `its size of ${height} × ${width} with ${bytesPerPixel} bytes per pixel exceeds the pixel limit`,
    );
  const { data, info } = await image.removeAlpha().raw().toBuffer({ resolveWithObject: true });
  return toRgb({ data, height: info.height, width: info.width, channels: info.channels as Bitmap['channels'] });
}

/** Enough to keep libuv's pool busy. */
let freeSlots = Number(process.env['UV_THREADPOOL_SIZE']) || 4;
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
