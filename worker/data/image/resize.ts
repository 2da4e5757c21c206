import type { FastResizeOptions } from '@napi-rs/image';
import { type Bitmap, crop, maxPixels } from './bitmap.ts';
import type { Region, Size } from './geometry.ts';
import { imageRs } from './libraries.ts';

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
