import type { FastResizeOptions } from '@napi-rs/image';
import { type Bitmap, crop, maxPixels } from './bitmap.ts';
import type { Region, Size } from './geometry.ts';
import { imageRs } from './libraries.ts';

/** The values of FastResizeFilter.Bilinear and ResizeFit.Fill. These const enums cannot be imported at run time. */
const bilinearFill = { filter: 1, fit: 1 } as unknown as Pick<FastResizeOptions, 'filter' | 'fit'>;
/** Regions with more pixels are resized in strips, because the image library makes several copies of its input. */
const maxWholePixels = 2 ** 24;
/** Holds the region to resize, if it fits. The buffer is reused, because the first write to fresh memory is slow. */
let scratch: Buffer | undefined;

/** Resizes `region` of the image to `size`. Uses bilinear interpolation with antialiasing, like Pillow. */
export function resize(image: Bitmap, size: Size, region: Region = { ...image, top: 0, left: 0 }): Bitmap {
  if (size.height * size.width > maxPixels)
    throw new RangeError(`resizing it to ${size.height} × ${size.width} exceeds the pixel limit`);
  if (region.height * region.width > maxWholePixels && size.width < region.width)
    return resize(narrowed(image, size.width, region), size);
  const { channels } = image;
  // The image library accepts pixels without alpha only as a file. Prepend a header to make them a Netpbm file.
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
  // Copy four bytes per pixel. The next write overwrites the surplus bytes, and no write reaches an unread pixel.
  for (let from = 0, to = 0; from < length; from += 4, to += channels)
    view.setInt32(to, view.getInt32(from, true), true);
  return rgba.subarray(0, (length / 4) * channels);
}
