import type { SharpOptions } from 'sharp';
import { type Bitmap, maxPixels, toRgb } from './bitmap.ts';
import type { Size } from './geometry.ts';
import { imageRs, libvips } from './libraries.ts';

/** The largest image for {@link decodePlain}, whose library makes several copies of the pixels. */
const maxPlainPixels = 2 ** 24;
/** The longest side that JPEG allows. It applies to all formats, because decoders keep tables per row and column. */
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

/** The magic numbers of JPEG, PNG, WebP, TIFF and GIF. libvips would also render SVG, which can take unbounded work. */
const signatures = /^(ffd8ff|89504e47|52494646.{8}57454250|49492[ab]00|4d4d002[ab]|47494638)/;

/** Decodes to upright RGB on libuv's pool. Rejects if the file is corrupt or too large. */
export async function decodeAny(bytes: Uint8Array): Promise<Bitmap> {
  if (!signatures.test(Buffer.from(bytes.subarray(0, 12)).toString('hex')))
    throw new Error('it has an unsupported image format; use JPEG, PNG, WebP or TIFF');
  const image = libvips()(bytes, options);
  const { height, width, channels, depth } = await image.metadata();
  // An interlaced file is decoded as a whole, with all its channels and bits.
  const smallDepthBytes: Record<string, number> = { char: 1, uchar: 1, short: 2, ushort: 2 };
  const bytesPerPixel = channels * (smallDepthBytes[depth] ?? 8);
  if (Math.max(height, width) > maxSide || height * width * bytesPerPixel > 4 * maxPixels)
    throw new RangeError(
      `its size of ${height} × ${width} with ${bytesPerPixel} bytes per pixel exceeds the pixel limit`,
    );
  const { data, info } = await image.removeAlpha().raw().toBuffer({ resolveWithObject: true });
  return toRgb({ data, height: info.height, width: info.width, channels: info.channels as Bitmap['channels'] });
}

/** There are as many decoder slots as libuv's pool has threads, which keeps the pool busy. */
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

/** Reads the size of a complete, upright JPEG or PNG file in 8-bit RGB or grayscale. Undefined for any other file. */
function plainHeader(file: Buffer): Size | undefined {
  if (file.length < 32) return undefined;
  if (file.readUInt16BE(0) === 0xffd8)
    return file.readUInt16BE(file.length - 2) === 0xffd9 ? jpegHeader(file) : undefined;
  if (file.toString('latin1', 1, 4) !== 'PNG' || file.toString('latin1', 12, 16) !== 'IHDR') return undefined;
  const [bitDepth, colorType] = file.subarray(24, 26);
  if (bitDepth !== 8 || (colorType !== 0 && colorType !== 2) || file.includes('eXIf')) return undefined;
  return { width: file.readUInt32BE(16), height: file.readUInt32BE(20) };
}

/** The JPEG markers of ITU-T T.81, table B.1. */
const markers = { baseline: 0xc0, progressive: 0xc2, startOfScan: 0xda, app1: 0xe1 };

/** Matches unusual JPEG markers, such as other frame types, after which a decoder might read a different size. */
const isOtherFrame = (marker: number) => ![0xc0, 0xc2, 0xc4, 0xdb, 0xdd, 0xfe].includes(marker) && marker >> 4 !== 0xe;

function jpegHeader(file: Buffer): Size | undefined {
  let size: Size | undefined;
  for (let at = 2; at + 10 < file.length && file[at] === 0xff; at += 2 + file.readUInt16BE(at + 2)) {
    const marker = file[at + 1];
    if (marker === markers.startOfScan) return size;
    if (marker === markers.app1 && mayBeRotated(file.subarray(at, at + 2 + file.readUInt16BE(at + 2))))
      return undefined;
    if (isOtherFrame(marker!)) return undefined;
    if (marker !== markers.baseline && marker !== markers.progressive) continue;
    const components = file[at + 9];
    if (size !== undefined || (components !== 1 && components !== 3)) return undefined;
    size = { height: file.readUInt16BE(at + 5), width: file.readUInt16BE(at + 7) };
  }
  return undefined;
}

/** Whether an EXIF segment has an Orientation tag (0x0112) other than "upright". Handles both byte orders. */
function mayBeRotated(segment: Buffer): boolean {
  const upright = segment.toString('latin1', 10, 12) === 'II' ? '12010300010000000100' : '01120003000000010001';
  const at = segment.indexOf(upright.slice(0, 8), 0, 'hex');
  return at >= 0 && segment.toString('hex', at, at + 10) !== upright;
}
