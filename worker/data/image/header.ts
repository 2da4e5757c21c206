import type { Size } from './geometry.ts';

/** Reads the size of a complete, upright JPEG or PNG file in 8-bit RGB or grayscale. Undefined for any other file. */
export function plainHeader(file: Buffer): Size | undefined {
  if (file.length < 32) return undefined;
  if (file.readUInt16BE(0) === 0xffd8)
    return file.readUInt16BE(file.length - 2) === 0xffd9 ? jpegHeader(file) : undefined;
  if (file.toString('latin1', 1, 4) !== 'PNG' || file.toString('latin1', 12, 16) !== 'IHDR') return undefined;
  const [bitDepth, colorType] = file.subarray(24, 26);
  if (bitDepth !== 8 || (colorType !== 0 && colorType !== 2) || file.includes('eXIf')) return undefined;
  return { width: file.readUInt32BE(16), height: file.readUInt32BE(20) };
}

/** ITU-T T.81, table B.1. */
const markers = { baseline: 0xc0, progressive: 0xc2, startOfScan: 0xda, app1: 0xe1 };

/** A decoder might take the size from another kind of frame, or skip a marker that has no length. */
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

/** Whether an EXIF segment has an Orientation tag (0x0112), in either byte order, with any entry but "upright". */
function mayBeRotated(segment: Buffer): boolean {
  const upright = segment.toString('latin1', 10, 12) === 'II' ? '12010300010000000100' : '01120003000000010001';
  const at = segment.indexOf(upright.slice(0, 8), 0, 'hex');
  return at >= 0 && segment.toString('hex', at, at + 10) !== upright;
}
