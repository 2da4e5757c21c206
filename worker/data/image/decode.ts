import type { Channels, Sharp, SharpOptions } from 'sharp';
import { type Bitmap, maxPixels, toRgb } from './bitmap.ts';
import type { Size } from './geometry.ts';
import { imageRs, libvips } from './libraries.ts';

/** The pixel limit of {@link decodePlain}. It is low, because that decoder makes several copies of the pixels. */
const maxPlainPixels = 2 ** 24;
/**
 * The maximum image height and width. This is JPEG's own limit. It is enforced for all formats, because a decoder's
 * memory use grows with each row and column.
 */
const maxSide = 65_535;

/** Decodes an ordinary JPEG or PNG file to RGB on this thread. Returns undefined if {@link decodeAny} is needed. */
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

/** Like Pillow, ignore ICC profiles. Also ignore decoder warnings, because many valid photographs cause them. */
const options: SharpOptions = { autoOrient: true, ignoreIcc: true, failOn: 'error', limitInputPixels: maxPixels };

/** The magic numbers of JPEG, PNG, WebP, TIFF and GIF. SVG is excluded, since rendering it can take unbounded time. */
const signatures = /^(ffd8ff|89504e47|52494646.{8}57454250|49492[ab]00|4d4d002[ab]|47494638)/;

const hasKnownFormat = (bytes: Uint8Array) => signatures.test(Buffer.from(bytes.subarray(0, 12)).toString('hex'));

/** Decodes to RGB on libuv's thread pool, applying EXIF rotation. Rejects if the file is corrupt or too large. */
export async function decodeAny(bytes: Uint8Array): Promise<Bitmap> {
  const isBmp = bytes[0] === 0x42 && bytes[1] === 0x4d;
  if (!isBmp && !hasKnownFormat(bytes))
    throw new Error('it has an unsupported image format; use JPEG, PNG, WebP, TIFF or BMP');
  const image = isBmp ? await openBmp(bytes) : libvips()(bytes, options);
  const { height, width, channels, depth } = await image.metadata();
  // Limit the size in bytes, because an interlaced file is decoded in one piece, with all channels at full bit depth.
  const smallDepthBytes: Record<string, number> = { char: 1, uchar: 1, short: 2, ushort: 2 };
  const bytesPerPixel = channels * (smallDepthBytes[depth] ?? 8);
  if (Math.max(height, width) > maxSide || height * width * bytesPerPixel > 4 * maxPixels)
    throw new RangeError(
      `its size of ${height} × ${width} with ${bytesPerPixel} bytes per pixel exceeds the pixel limit`,
    );
  const { data, info } = await image.removeAlpha().raw().toBuffer({ resolveWithObject: true });
  return toRgb({ data, height: info.height, width: info.width, channels: info.channels as Bitmap['channels'] });
}

/** libvips cannot read BMP, so it gets the pixels from the other library. */
async function openBmp(bytes: Uint8Array): Promise<Sharp> {
  const header = Buffer.from(bytes.subarray(0, 26));
  // The height is negative if the rows are stored from the top.
  const [width, height] = [18, 22].map((offset) => Math.abs(header.readInt32LE(offset))) as [number, number];
  if (Math.max(height, width) > maxSide || height * width > maxPixels)
    throw new RangeError(`its size of ${height} × ${width} exceeds the pixel limit`);
  const pixels = await new (imageRs().Transformer)(bytes).rawPixels();
  const channels = (pixels.length / (height * width)) as Channels;
  return libvips()(pixels, { ...options, raw: { width, height, channels } });
}

/**
 * Whether a file is a gray image with more than 8 bits. {@link decodeAny} scales its pixels to 8 bits, but Pillow clips
 * them at 255. Rejects if the file is corrupt.
 */
export async function isDeepGray(bytes: Uint8Array): Promise<boolean> {
  if (!hasKnownFormat(bytes)) return false;
  const { channels, depth } = await libvips()(bytes, options).metadata();
  return channels === 1 && !depth.endsWith('char');
}

/** Allow as many concurrent decodes as libuv's thread pool has threads, which keeps the pool busy. */
let freeSlots = Number(process.env['UV_THREADPOOL_SIZE']) || 4;
const waiting: (() => void)[] = [];

/** Runs `body` once a decoder slot is free. Slots limit how many full-size images this thread holds in memory. */
export async function withDecoderSlot<T>(body: () => Promise<T>): Promise<T> {
  if (freeSlots-- <= 0) await new Promise<void>((resolve) => waiting.push(resolve));
  try {
    return await body();
  } finally {
    freeSlots++;
    waiting.shift()?.();
  }
}

/** Reads the image size. Returns undefined unless the file is a complete, unrotated, 8-bit RGB or gray JPEG or PNG. */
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

/**
 * Whether a JPEG marker is unusual, such as a frame type other than baseline or progressive. If a file has such a
 * marker, the image size in its header cannot be trusted.
 */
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
