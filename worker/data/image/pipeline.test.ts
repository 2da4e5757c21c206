import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { generator } from '../../engine/random.ts';
import type { Transform } from '../../program/pixels.ts';
import { randomRegion } from './geometry.ts';
import { decodeImage, resize } from './pipeline.ts';
import reference from './testing/reference.json' with { type: 'json' };
import { transforms as T } from './transforms.ts';

const read = (file: string) => readFileSync(new URL(`testing/${file}`, import.meta.url));

/** The transforms of make-reference.py. */
const cases: Record<string, Transform[]> = {
  'resize 8': [T.resize(8)],
  upscale: [T.resize([22, 30])],
  crop: [T.centerCrop(6)],
  pad: [T.centerCrop([20, 3])],
  flip: [T.randomHorizontalFlip(1), T.centerCrop(4)],
  grayscale: [T.grayscale(), T.randomHorizontalFlip(1), T.resize(8)],
  'fallback crop': [T.randomResizedCrop(6, { scale: [2, 2], ratio: [2, 2] })],
};

describe('decodeImage', () => {
  for (const { file, name, shape, pixels } of reference.images) {
    it(`matches torchvision: ${file}, ${name}`, async () => {
      const steps = cases[name] ?? assert.fail(name);
      // Out of 255. libvips converts CMYK with a press profile, and Pillow by subtraction.
      const tolerance = file === 'cmyk.jpg' ? 20 : 1.5;
      const image = await decodeImage(read(file), steps, generator(1));
      assert.deepEqual(image.preprocessing.shape, shape);
      const expected = Buffer.from(pixels, 'base64');
      const error =
        expected.reduce((sum, value, at) => sum + Math.abs(value - (image[at] as number)), 0) / image.length;
      assert.ok(error <= tolerance, `mean absolute error ${error}`);
    });
  }

  it("draws crops from torchvision's distribution", () => {
    const random = generator(1);
    const draw = () => randomRegion({ height: 375, width: 500 }, { scale: [0.08, 1], ratio: [3 / 4, 4 / 3] }, random);
    const regions = Array.from({ length: 20_000 }, draw);
    assert.ok(regions.every(({ top, left, height, width }) => top + height <= 375 && left + width <= 500));
    for (const key of ['top', 'left', 'height', 'width'] as const) {
      const mean = regions.reduce((sum, region) => sum + region[key], 0) / regions.length;
      assert.ok(Math.abs(mean - reference.meanRegion[key]) < 3, `${key} ${mean}`);
    }
  });

  it('rejects truncated files, whichever region is cropped', async () => {
    for (const file of ['rgb.jpg', 'alpha.png'])
      await assert.rejects(decodeImage(read(file).subarray(0, -40), [T.randomResizedCrop(4)], () => 0));
  });

  it('rejects a gigapixel image by its header', async () => {
    const jpeg = read('rgb.jpg');
    const frame = jpeg.indexOf(Buffer.of(0xff, 0xc0));
    for (const offset of [5, 7]) jpeg.writeUInt16BE(32_000, frame + offset);
    for (const steps of [[], [T.resize(8)]]) await assert.rejects(decodeImage(jpeg, steps), /pixel limit/);
    await assert.rejects(decodeImage(read('rgb.jpg'), [T.resize(32_000)]), /pixel limit/);
  });

  it('rejects invalid transforms', async () => {
    const jpeg = read('rgb.jpg');
    assert.throws(() => T.resize(0), /needs a positive integer/);
    assert.throws(() => T.normalize([0], [0]), /positive std/);
    await assert.rejects(decodeImage(jpeg, [T.normalize([0], [1]), T.resize(2)]), /must be the last/);
    await assert.rejects(decodeImage(jpeg, [T.normalize([0, 0], [1, 1])]), /per channel/);
    await assert.rejects(decodeImage(jpeg, [T.randomHorizontalFlip()]), /needs the random generator/);
  });

  it('resizes a large image in strips, without seams', () => {
    // The mean of a linear ramp over a window is its value at the center.
    const [side, data] = [4352, new Uint8Array(4352 * 4352)];
    for (let row = 0; row < side; row++) data.fill(Math.floor(row / 17), row * side, (row + 1) * side);
    const small = resize({ height: side, width: side, channels: 1, data }, { height: 256, width: 2 });
    assert.deepEqual(
      [...small.data],
      Array.from({ length: 512 }, (_, at) => at >> 1),
    );
  });
});
