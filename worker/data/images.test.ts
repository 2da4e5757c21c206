import assert from 'node:assert/strict';
import { cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { dataTf as tf } from '../engine/data-tf.ts';
import { imageFolder } from './images.ts';
import { resize } from './resize.ts';

const stripes = path.resolve(import.meta.dirname, '../../crds/examples/stripes/training');

describe('imageFolder', () => {
  let directory: string;
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-images-'));
  });
  after(() => rmSync(directory, { recursive: true }));

  it('reads JPEG and PNG files at the requested size, labeled by directory', async () => {
    const { numSamples, classes, getItem } = imageFolder(stripes, { height: 8, width: 10 });
    assert.deepEqual([numSamples, classes], [36, ['diagonal', 'horizontal', 'vertical']]);
    for (const [index, label] of [0, 1, 12, 35].map((index) => [index, Math.floor(index / 12)] as const)) {
      const { x, y } = await getItem(index);
      assert.deepEqual(y, Int32Array.of(label));
      const numbers = [...x];
      assert.equal(numbers.length, 8 * 10 * 3);
      assert.ok(numbers.every((number) => number >= 0 && number <= 1));
      assert.ok(new Set(numbers).size > 3);
    }
  });

  it('reports invalid images and explains the expected directory layout', async () => {
    const size = { height: 8, width: 8 };
    mkdirSync(path.join(directory, 'cats'));
    assert.throws(
      () => imageFolder(directory, size),
      /needs one subdirectory per class, with JPEG or PNG files; it has cats/,
    );
    writeFileSync(path.join(directory, 'cats/text.png'), 'hello');
    await assert.rejects(
      async () => imageFolder(directory, size).getItem(0),
      /cats\/text\.png cannot be read: .*neither a JPEG nor a PNG/,
    );
    cpSync(path.join(stripes, 'diagonal/1.png'), path.join(directory, 'cats/a.png'));
    assert.equal(imageFolder(directory, size).numSamples, 2);
    assert.throws(() => imageFolder(path.join(directory, 'dogs'), size), /dogs cannot be read: .*ENOENT/);
  });
});

describe('resize', () => {
  before(() => tf.setBackend('cpu'));
  const pixels = Array.from({ length: 5 * 4 * 2 }, (_, at) => Math.sin(at) * 100);
  const image = { height: 5, width: 4, channels: 2, data: pixels };

  it('upscales like TensorFlow.js', () => {
    const expected = tf.image.resizeBilinear(tf.tensor3d(pixels, [5, 4, 2]), [9, 7], false, true);
    const difference = tf.sub(expected, tf.tensor3d(resize(image, 7, 9), [9, 7, 2]));
    assert.ok((tf.max(tf.abs(difference)).dataSync()[0] as number) < 1e-4);
  });

  it('uses every source pixel when downscaling', () => {
    const [first = 0, second = 0] = resize(image, 1, 1);
    const changed = pixels.map((_, at) => {
      const data = pixels.with(at, 1000);
      return resize({ ...image, data }, 1, 1);
    });
    assert.ok(changed.every(([left = 0, right = 0], at) => (at % 2 === 0 ? left > first : right > second)));
  });
});
