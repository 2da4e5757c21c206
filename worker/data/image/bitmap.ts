import type { Region, Size } from './geometry.ts';

/** A decoded image, channels last. Do not modify `data`, since the image cache may hold the same array. */
export interface Bitmap extends Size {
  channels: 1 | 3;
  data: Uint8Array;
}

/** Pillow's threshold for decompression bombs: 256 MiB of RGB. */
export const maxPixels = 89_478_485;

/** Crops an image to a region. If the region extends beyond the image, the pixels outside the image are black. */
export function crop(image: Bitmap, { top, left, height, width }: Region, into?: Uint8Array): Bitmap {
  const { channels } = image;
  const data = into ?? new Uint8Array(height * width * channels);
  const first = Math.max(0, left);
  const rowBytes = (Math.min(image.width, left + width) - first) * channels;
  for (let row = Math.max(0, top); row < Math.min(image.height, top + height); row++) {
    const from = (row * image.width + first) * channels;
    data.set(image.data.subarray(from, from + rowBytes), ((row - top) * width + first - left) * channels);
  }
  return { height, width, channels, data };
}

export function flipHorizontally(image: Bitmap): Bitmap {
  const { channels, data: source } = image;
  const rowBytes = image.width * channels;
  // Copy each pixel with one 32-bit write, which is faster than one write per channel. A pixel has fewer than 4 bytes,
  // and the next pixel overwrites the extra bytes. Both buffers have 3 spare bytes, so the last pixel can overrun too.
  const data = new Uint8Array(source.length + 3);
  const row = new Uint8Array(rowBytes + 3);
  const input = new DataView(row.buffer);
  const output = new DataView(data.buffer);
  for (let start = 0; start < source.length; start += rowBytes) {
    row.set(source.subarray(start, start + rowBytes));
    for (let to = start, from = rowBytes - channels; from >= 0; to += channels, from -= channels)
      output.setInt32(to, input.getInt32(from, true), true);
  }
  return { ...image, data: data.subarray(0, source.length) };
}

export function toRgb(image: Bitmap): Bitmap {
  if (image.channels === 3) return image;
  const data = new Uint8Array(3 * image.data.length);
  for (let at = 0; at < data.length; at++) data[at] = image.data[(at / 3) | 0] as number;
  return { ...image, channels: 3, data };
}

export function toGrayscale(image: Bitmap): Bitmap {
  if (image.channels === 1) return image;
  const rgb = (at: number) => image.data[at] as number;
  const data = new Uint8Array(image.height * image.width);
  for (let at = 0; at < data.length; at++)
    data[at] = Math.round(0.299 * rgb(3 * at) + 0.587 * rgb(3 * at + 1) + 0.114 * rgb(3 * at + 2));
  return { ...image, channels: 1, data };
}
