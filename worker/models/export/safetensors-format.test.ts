import assert from 'node:assert/strict';
import { mkdtempDisposable, readdir, readFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { crc32 } from 'node:zlib';
import * as fc from 'fast-check';
import { addLowRank, roundToHalves } from '../../engine/host-kernels.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import { chunksOf } from '../../io/storage/storage.ts';
import { readWeights } from '../files/read-weights.ts';
import { materialize } from '../files/testing/materialize.ts';
import { indexName, type SafetensorsOptions, safetensorsFile, shardedSafetensors } from './safetensors-format.ts';
import { trainedModel, writeModel } from './write-model.ts';

function modelOf(values: readonly (readonly number[])[], { isFrozen = false, info = {} } = {}) {
  const tensors = values.map((data, at) => ({ name: `w${at}`, shape: [data.length], data: Float32Array.from(data) }));
  const weights = tensors.map(({ name }) => ({ name, layersName: name }));
  const mappings = tensors.map(({ name }) => ({
    name,
    keys: [name],
    role: 'backbone' as const,
    layout: 'same' as const,
  }));
  const pretrained = {
    config: { dtype: 'float32' },
    weights: mappings,
    files: {},
    source: undefined,
    adapterConfig: undefined,
    ...info,
  };
  return trainedModel(
    { topology: {}, weights, pretrained },
    { step: 1, tensors: isFrozen ? [] : tensors, frozen: isFrozen ? tensors : [] },
  );
}

const write = (folder: string, values: number[][], options: SafetensorsOptions, storage = defaultStorage) =>
  writeModel(folder, modelOf(values), ['huggingface'], storage, options);

async function read(folder: string): Promise<number[][]> {
  const isSharded = (await readdir(folder)).includes(indexName);
  const tensors = await readWeights(path.join(folder, isSharded ? indexName : 'model.safetensors'), '/');
  return await Promise.all(tensors.map(async (tensor) => [...(await materialize(tensor)).data]));
}

describe('a Hugging Face export', () => {
  const temporary = () => mkdtempDisposable(path.join(tmpdir(), 'hayate-shards-'));

  it('has the same values in any number of shards, and leaves no shard of an earlier export', async () => {
    await using folder = await temporary();
    const values = fc.array(fc.array(fc.integer({ min: -256, max: 256 }), { minLength: 1 }), { minLength: 1 });
    const options = fc.record({ dtype: fc.constantFrom('float32', 'bfloat16'), maxShardBytes: fc.nat(200) });
    const property = fc.asyncProperty(values, options, async (given, settings) => {
      await write(folder.path, given, settings);
      assert.deepEqual(await read(folder.path), given);
      const names = (await readdir(folder.path)).filter((name) => name.endsWith('.safetensors'));
      assert.equal(names.length, Number(/-of-(\d+)/.exec(names.join())?.[1] ?? 1), names.join());
    });
    await fc.assert(property, { numRuns: 20 });
  });

  it('rounds frozen weights to bfloat16 like PyTorch, and says so in the config', async () => {
    await using folder = await temporary();
    const model = modelOf([[1.00390625, 1.01171875, Math.PI]], { isFrozen: true });
    await writeModel(folder.path, model, ['huggingface'], defaultStorage, { dtype: 'bfloat16' });
    assert.deepEqual(await read(folder.path), [[1, 1.015625, 3.140625]]);
    assert.match(await readFile(path.join(folder.path, 'config.json'), 'utf8'), /"dtype": "bfloat16"/);
  });

  for (const [dtype, spacing] of [
    ['bfloat16', 2 ** -7],
    ['float16', 2 ** -10],
  ] as const) {
    it(`keeps an update of a tenth of the spacing of ${dtype} in expectation, and repeats`, async () => {
      await using folder = await temporary();
      const count = 40_000;
      const weights = [1 + spacing / 10, -1.5 + spacing / 10, 1.5].map((value) => Array<number>(count).fill(value));
      await write(folder.path, weights, { dtype });
      const exported = await read(folder.path);
      const [up, towardZero, unchanged] = exported as [number[], number[], number[]];
      assert.deepEqual(new Set(up), new Set([1, 1 + spacing]));
      assert.deepEqual(new Set(towardZero), new Set([-1.5, -1.5 + spacing]));
      assert.deepEqual(new Set(unchanged), new Set([1.5]));
      // Four standard deviations of the binomial distribution.
      for (const moved of [up.filter((value) => value !== 1), towardZero.filter((value) => value !== -1.5)])
        assert.ok(Math.abs(moved.length - count / 10) < 4 * Math.sqrt(count * 0.09), String(moved.length));
      await write(folder.path, weights, { dtype });
      assert.deepEqual(await read(folder.path), exported);
    });
  }

  it('has the bits of a single kernel call, although threads merge and round it in parts @integration', async () => {
    const [rows, columns, rank] = [1500, 3001, 3];
    const matrix = (name: string, shape: [number, number]) => {
      const data = new Float32Array(shape[0] * shape[1]).map((_, at) => (at % 1009) / 1009);
      return { name, shape, data };
    };
    const weight = matrix('weight', [rows, columns]);
    const left = matrix('left', [rows, rank]);
    const right = matrix('right', [rank, columns]);
    const merged = { ...weight, updates: [{ left, right, scale: 0.1 }], isTrained: true };
    const { content } = safetensorsFile('model.safetensors', [merged], {}, { dtype: 'bfloat16' });
    const [, ...parts] = await Array.fromAsync(chunksOf(content), (chunk) => Buffer.from(chunk));
    assert.equal(parts.length, 2);

    addLowRank(weight.data, { left: left.data, right: right.data, rank, scale: 0.1 });
    const expected = roundToHalves(weight.data, 'bfloat16', undefined, crc32('weight'));
    assert.ok(Buffer.concat(parts).equals(new Uint8Array(expected.buffer)));
  });

  it('passes all shards through the same memory', async () => {
    const tensors = ['a', 'b', 'c'].map((name) => ({ name, shape: [1], data: Float32Array.of(1) }));
    const buffers = new Set<ArrayBufferLike>();
    for (const { content } of shardedSafetensors(tensors, {}, { maxShardBytes: 4 }))
      for await (const { buffer } of chunksOf(content)) if (buffer instanceof SharedArrayBuffer) buffers.add(buffer);
    assert.equal(buffers.size, 1);
  });

  it('keeps NaN, infinity and the sign of zero in trained weights', async () => {
    await using folder = await temporary();
    const special = [[Number.NaN, Infinity, -Infinity, 0, -0]];
    await write(folder.path, special, { dtype: 'bfloat16' });
    assert.deepEqual(await read(folder.path), special);
  });

  it('is merged in the dtype of text_config if the model had no weight files', async () => {
    await using folder = await temporary();
    const config = { model_type: 'qwen3_5', text_config: { dtype: 'bfloat16' } };
    const model = modelOf([[Math.fround(Math.PI)]], { isFrozen: true, info: { config } });
    await writeModel(folder.path, model, ['huggingface'], defaultStorage, { merge: true });
    assert.deepEqual(await read(folder.path), [[3.140625]]);
  });

  it('is merged in the dtype that each weight had in its file', async () => {
    await using folder = await temporary();
    const dtypes = { usual: 'bfloat16', others: { w1: 'float32' } };
    const weights = [[1.5, 3, 4], [Math.fround(Math.PI)]];
    const model = modelOf(weights, { isFrozen: true, info: { dtypes } });
    await writeModel(folder.path, model, ['huggingface'], defaultStorage, { merge: true });
    assert.deepEqual(await read(folder.path), weights.toReversed());
    const header = await readFile(path.join(folder.path, 'model.safetensors'), 'latin1');
    assert.match(header, /"w1":\{"dtype":"F32".*"w0":\{"dtype":"BF16"/);
  });

  it('keeps the earlier shards if a later shard cannot be written', async () => {
    await using folder = await temporary();
    await write(folder.path, [[1], [2]], { maxShardBytes: 4 });
    const stage: typeof defaultStorage.stage = (file, content) =>
      file.includes('00002-of') ? Promise.reject(new Error('full')) : defaultStorage.stage(file, content);
    await assert.rejects(write(folder.path, [[3], [4]], { maxShardBytes: 4 }, { ...defaultStorage, stage }), /full/);
    assert.deepEqual(await read(folder.path), [[1], [2]]);
  });

  it('has no index if it fails while it replaces the shards, so that two models are never loaded together', async () => {
    await using folder = await temporary();
    await write(folder.path, [[1], [2]], { maxShardBytes: 4 });
    const stage: typeof defaultStorage.stage = async (file, content) => {
      const staged = await defaultStorage.stage(file, content);
      return file.includes('00002-of') ? { ...staged, commit: () => Promise.reject(new Error('gone')) } : staged;
    };
    await assert.rejects(write(folder.path, [[3], [4]], { maxShardBytes: 4 }, { ...defaultStorage, stage }), /gone/);
    assert.ok(!(await readdir(folder.path)).includes(indexName));
  });
});
