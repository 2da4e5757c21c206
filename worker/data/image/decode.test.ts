import assert from 'node:assert/strict';
import { decodeAny } from './decode.ts';

/** Writes a BMP file with a BITMAPINFOHEADER. `rest` has the palette, if there is one, and the padded rows. */
function bmp(width: number, height: number, bits: number, paletteColors: number, rest: number[]): Buffer {
  const header = Buffer.alloc(54);
  header.write('BM');
  const fields = {
    2: 54 + rest.length,
    10: 54 + 4 * paletteColors,
    14: 40,
    18: width,
    22: height,
    26: 1 + (bits << 16),
    46: paletteColors,
  };
  for (const [offset, value] of Object.entries(fields)) header.writeInt32LE(value, Number(offset));
  return Buffer.concat([header, Buffer.from(rest)]);
}

describe('a BMP image', () => {
  it('is decoded to RGB from the top, with 8, 24 or 32 bits per pixel', async () => {
    const files = [
      bmp(1, 2, 24, 0, [6, 5, 4, 0, 3, 2, 1, 0]),
      bmp(1, -2, 32, 0, [3, 2, 1, 0, 6, 5, 4, 0]),
      bmp(1, 2, 8, 2, [3, 2, 1, 0, 6, 5, 4, 0, 1, 0, 0, 0, 0, 0, 0, 0]),
    ];
    for (const file of files) {
      const { data, ...size } = await decodeAny(file);
      assert.deepEqual([size, [...data]], [{ height: 2, width: 1, channels: 3 }, [1, 2, 3, 4, 5, 6]]);
    }
  });

  it('is refused by its header if it is too large', async () => {
    await assert.rejects(decodeAny(bmp(60_000, 60_000, 24, 0, [])), /exceeds the pixel limit/);
  });
});
