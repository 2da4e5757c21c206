import assert from 'node:assert/strict';
import {
  appendFileSync,
  cpSync,
  mkdirSync,
  mkdtempSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import type { TrainingProgram } from '../program/define.ts';
import { tokenDataset } from './corpus/token-dataset.ts';
import { imageFolder } from './image/folder.ts';
import { startRegistering, stopRegistering } from './opened-inputs.ts';
import { ProgramData } from './program-data.ts';
import { randomSplit } from './random-split.ts';

type Data = TrainingProgram['data'];

async function fingerprintOf(data: Data, validation?: NonNullable<TrainingProgram['validation']>['data'], rank = 0) {
  startRegistering();
  const context = { parameters: {}, rank, worldSize: 2, batchSize: 2, seed: 1, startStep: 0, startSample: 0 };
  const program = { data, ...(validation && { validation: { data: validation } }) } as TrainingProgram;
  return await (await ProgramData.open(program, context)).fingerprint().finally(stopRegistering);
}

const shuffledIds = () => Float32Array.from({ length: 100 }, (_, id) => id).sort(() => Math.random() - 0.5);

describe('the fingerprint of data', () => {
  let root: string;
  beforeEach(() => {
    root = mkdtempSync(`${tmpdir()}/hayate-fingerprint-`);
  });
  afterEach(() => rmSync(root, { recursive: true }));

  it('covers every value of arrays', async () => {
    const x = new Float32Array(100_000);
    const before = await fingerprintOf(() => ({ numSamples: x.length, x }));
    x[54_321] = 1;
    assert.notEqual((await fingerprintOf(() => ({ numSamples: x.length, x }))).training.inputs, before.training.inputs);
  });

  it('covers the names and sizes of images in a subset, but not their folder', async () => {
    mkdirSync(`${root}/a/cat`, { recursive: true });
    for (let at = 0; at < 40; at++) cpSync(`${import.meta.dirname}/image/testing/rgb.jpg`, `${root}/a/cat/${at}.jpg`);
    const filesOf = async (folder: string) =>
      (await fingerprintOf(() => randomSplit(imageFolder(`${root}/${folder}`), [0.5, 0.5])[0])).training.files;
    const digests = [await filesOf('a')];
    renameSync(`${root}/a`, `${root}/b`);
    assert.equal(await filesOf('b'), digests[0]);
    renameSync(`${root}/b/cat/7.jpg`, `${root}/b/cat/7b.jpg`);
    digests.push(await filesOf('b'));
    appendFileSync(`${root}/b/cat/8.jpg`, 'x');
    digests.push(await filesOf('b'));
    assert.equal(new Set(digests).size, 3);
  }).timeout(30_000);

  it('covers the sizes of token files', async () => {
    const filesOf = async (bytes: number) => {
      writeFileSync(`${root}/train.bin`, new Uint8Array(bytes));
      return (await fingerprintOf(() => tokenDataset(root, { dtype: 'uint16', sequenceLength: 8 }))).training;
    };
    const [shorter, longer] = [await filesOf(100), await filesOf(102)];
    assert.deepEqual([shorter.numSamples === longer.numSamples, shorter.files === longer.files], [true, false]);
  });

  it('ignores inputs with random augmentation, and samples that cannot be read', async () => {
    const getItem = (index: number) => ({ x: Float32Array.of(Math.random()), y: Int32Array.of(index) });
    const { training, validation } = await fingerprintOf(
      () => ({ numSamples: 50, getItem }),
      () => ({ numSamples: 50, getItem: () => assert.fail('the disk is gone') }),
    );
    assert.deepEqual([training.inputs, training.targets.length, validation?.targets], ['', 12, '']);
  });

  it('is the same on all ranks if data shuffles with Math.random, and validation repeats that shuffle', async () => {
    const data = () => ({ numSamples: 100, x: shuffledIds() });
    const [first, second] = [await fingerprintOf(data, data, 0), await fingerprintOf(data, data, 1)];
    assert.deepEqual(first, second);
    assert.equal(first.validation?.inputs, first.training.inputs);
    assert.notDeepEqual(shuffledIds(), shuffledIds());
  });

  it('is the same for two mounts of a ConfigMap with images', async () => {
    const mount = async (version: string) => {
      const folder = mkdtempSync(`${root}/mount-`);
      cpSync(`${import.meta.dirname}/image/testing/rgb.jpg`, `${folder}/${version}/cat/0.jpg`);
      symlinkSync(version, `${folder}/..data`);
      symlinkSync('..data/cat', `${folder}/cat`);
      assert.deepEqual(imageFolder(folder).classes, ['cat']);
      return (await fingerprintOf(() => imageFolder(folder))).training;
    };
    assert.deepEqual(await mount('..2026_01_01.1'), await mount('..2026_01_01.2'));
  }).timeout(30_000);

  it('is the same on all ranks for a shuffle of tf.data', async () => {
    const elements = [...shuffledIds()].map((xs) => ({ xs, ys: 0 }));
    const data = ({ tf }: Pick<Parameters<Data>[0], 'tf'>) => tf.data.array(elements).shuffle(100);
    const [first, second] = [await fingerprintOf(data, undefined, 0), await fingerprintOf(data, undefined, 1)];
    assert.deepEqual([first, first.randomnessProblem], [second, undefined]);
  }).timeout(30_000);

  it('reports generators that split with Math.random, but not one that only augments', async () => {
    function* batches() {
      yield { x: shuffledIds().subarray(0, 2) };
    }
    assert.match((await fingerprintOf(batches, batches)).randomnessProblem!, /randomSplit/);
    assert.equal((await fingerprintOf(batches, () => [{ x: new Float32Array(2) }])).randomnessProblem, undefined);
  });
});
