import assert from 'node:assert/strict';
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { generator } from '../../engine/random.ts';
import { failureOf } from '../../program/classify.ts';
import { SampleError } from '../sample-error.ts';
import { createScope, withScope } from '../scope.ts';
import { type ImageFolder, imageFolder } from './folder.ts';
import { listImages, pathAt } from './listing.ts';
import reference from './testing/reference.json' with { type: 'json' };
import { transforms as T } from './transforms.ts';

const stripes = path.resolve(import.meta.dirname, '../../../deploy/examples/stripes/training');

describe('imageFolder', () => {
  let root: string;
  beforeEach(() => {
    root = mkdtempSync(path.join(tmpdir(), 'hayate-images-'));
  });
  afterEach(() => rmSync(root, { recursive: true }));
  const add = (file: string, fixture = 'rgb.jpg') =>
    cpSync(path.join(import.meta.dirname, 'testing', fixture), path.join(root, file));

  it('reads JPEG and PNG files at the requested size, labeled by directory', async () => {
    const { numSamples, classes, getItem } = imageFolder(stripes, { transforms: [T.resize([8, 10])] });
    assert.deepEqual([numSamples, classes], [36, ['diagonal', 'horizontal', 'vertical']]);
    for (const index of [0, 1, 12, 35]) {
      const { x, y } = await getItem(index);
      assert.deepEqual([x.length, y], [8 * 10 * 3, Int32Array.of(Math.floor(index / 12))]);
      assert.ok(new Set(x).size > 3);
    }
  });

  it('finds the visible files and labels of torchvision, survives link cycles, and summarizes ignored files once', () => {
    for (const file of reference.files) add(file);
    symlinkSync('b/a', path.join(root, 'link'));
    symlinkSync('..', path.join(root, 'b/cycle'));
    const warnings: string[] = [];
    const scope = createScope(0, (message) => warnings.push(message));
    for (const _ of [1, 2]) assert.deepEqual(withScope(scope, () => imageFolder(root)).classes, reference.classes);
    const listing = listImages(root, reference.classes);
    assert.deepEqual(
      Array.from(listing.labels, (label, at) => `${label} ${pathAt(listing, at)}`),
      reference.samples.filter((sample) => sample !== '1 b/.e.jpg'),
    );
    assert.deepEqual(warnings, [
      `${root}: ignored 3 entries that are not images of a class, such as top.png, b/.e.jpg, b/notes.txt`,
    ]);
  });

  const samplesOf = ({ numSamples, pathOf }: ImageFolder) => Array.from({ length: numSamples }, (_, at) => pathOf(at));

  it('ignores and counts hidden entries at any depth, also in a folder that is itself hidden', () => {
    const hidden = ['.git/1.jpg', '__MACOSX/a/1.jpg', 'a/._1.jpg', 'a/.old/1.jpg', 'b/c/__MACOSX/1.jpg', 'b/c/..2.jpg'];
    const ofKubelet = ['..data/a/1.jpg', 'a/..data/1.jpg', 'a/..2026_01_01.1/1.jpg'];
    for (const file of ['a/1.jpg', 'b/c/2.jpg', ...hidden, ...ofKubelet]) add(`.cache/.images/${file}`);
    const images = imageFolder(path.join(root, '.cache/.images'));
    assert.deepEqual(images.classes, ['a', 'b']);
    assert.deepEqual(samplesOf(images), ['a/1.jpg', 'b/c/2.jpg']);
    assert.deepEqual(images.ignored, { count: hidden.length, examples: ['.git', '__MACOSX', 'a/._1.jpg'] });
  });

  it('reads a hidden directory that classes names, also in a later folder', () => {
    for (const file of ['.22/1.jpg', '.22/._1.jpg', '.other/1.jpg', 'test/1.jpg']) add(`first/${file}`);
    add('later/.22/2.jpg');
    const scope = createScope();
    const first = withScope(scope, () => imageFolder(path.join(root, 'first'), { classes: ['.22'] }));
    assert.deepEqual([samplesOf(first), first.ignored.count], [['.22/1.jpg'], 3]);
    assert.deepEqual(samplesOf(withScope(scope, () => imageFolder(path.join(root, 'later')))), ['.22/2.jpg']);
  });

  it('labels later folders with the classes of the first', async () => {
    for (const file of ['train/a', 'train/b', 'test/b', 'other/c']) add(`${file}/1.jpg`);
    const scope = createScope();
    const open = (name: string) => withScope(scope, () => imageFolder(path.join(root, name)));
    open('train');
    assert.deepEqual((await open('test').getItem(0)).y, Int32Array.of(1));
    assert.throws(() => open('other'), /classes that the training data lacks: c/);
  });

  it('reports invalid images and explains the expected directory layout', async () => {
    mkdirSync(path.join(root, 'cats'));
    assert.throws(() => imageFolder(root), /needs one subdirectory per class, with image files; it has cats/);
    writeFileSync(path.join(root, 'cats/text.png'), 'hello');
    await assert.rejects(imageFolder(root).getItem(0), SampleError);
    await assert.rejects(imageFolder(root).getItem(0), /cats\/text\.png \(sample 0\): .*unsupported image format/);
    assert.throws(() => imageFolder(path.join(root, 'dogs')), /dogs cannot be read: .*ENOENT/);
    mkdirSync(path.join(root, 'stray'));
    assert.throws(() => imageFolder(root), /has no images in stray/);
    assert.equal(imageFolder(root, { classes: ['cats'] }).numSamples, 1);
  });

  it('reports an IO error as unavailable data, not as a corrupt sample @linux', async () => {
    mkdirSync(path.join(root, 'a'));
    // Reading address 0 fails with EIO.
    symlinkSync('/proc/self/mem', path.join(root, 'a/0.jpg'));
    process.env['HAYATE_LINK_TARGETS'] = '/proc';
    const reading = imageFolder(root).getItem(0);
    await assert
      .rejects(reading, (error) => failureOf(error, 0).class === 'dataUnavailable')
      .finally(() => delete process.env['HAYATE_LINK_TARGETS']);
  });

  it('caches up to cacheBytes, and augments cached images like uncached ones', async () => {
    for (const [at, fixture] of ['exif.jpg', 'alpha.png', 'rgb.jpg'].entries()) add(`a/${at}.jpg`, fixture);
    const transforms = [T.randomResizedCrop(8), T.randomHorizontalFlip()];
    const cached = imageFolder(root, { transforms, cacheBytes: 2.5 * 17 * 23 * 3 });
    const plain = imageFolder(root, { transforms });
    for (let seed = 0; seed < 12; seed++)
      assert.deepEqual(await cached.getItem(seed % 3, generator(seed)), await plain.getItem(seed % 3, generator(seed)));
    rmSync(path.join(root, 'a'), { recursive: true });
    await cached.getItem(1, generator(0));
    await assert.rejects(cached.getItem(2, generator(0)), /ENOENT/);
  });

  it('does not let a program edit the cache', async () => {
    const { getItem } = imageFolder(stripes, { cacheBytes: 1e6 });
    const expected = [...(await getItem(0)).x];
    (await getItem(0)).x.fill(0);
    assert.deepEqual([...(await getItem(0)).x], expected);
  });
});
