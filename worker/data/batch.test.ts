import assert from 'node:assert/strict';
import type { Graph } from '../graph/graph.ts';
import type { Batch, BatchData as Dataset } from '../program/define.ts';
import { batchesOf, feedsOf, wantedBy } from './batch.ts';
import { batchesOfSamples } from './samples.ts';

const place = { rank: 0, worldSize: 1, batchSize: 1, seed: 1, startStep: 0 };

describe('batchesOf', () => {
  const allOf = async (made: AsyncIterable<Batch>): Promise<Batch[]> => {
    const all: Batch[] = [];
    for await (const batch of made) all.push(batch);
    return all;
  };
  const batches: Batch[] = [1, 2].map((x) => ({ x: Float32Array.of(x), y: Int32Array.of(x) }));

  it('takes batches from a list, a generator, and a function that has to wait before it has either', async () => {
    const makers = [
      () => batches,
      () => batches.values(),
      () => Promise.resolve(batches),
      async function* made() {
        yield* await Promise.resolve(batches);
      },
    ];
    for (const make of makers) assert.deepEqual(await allOf(batchesOf('data', make)), batches);
  });

  it('says what data must return where that is one batch, or nothing', async () => {
    for (const made of [batches[0], undefined, 7]) {
      const wrong = batchesOf('data', () => made as never);
      await assert.rejects(allOf(wrong), /^ProgramError: data must return batches one after the other/);
    }
  });

  it('says how to return samples that are given without their number, in lists or in tensors', async () => {
    const counted = batchesOf('data', () => ({ x: [1], y: [2] }) as never);
    await assert.rejects(allOf(counted), /not \{ x, y \}; if these are all samples, return \{ numSamples, x, y \}/);
    const tensor = { shape: [1], dtype: 'float32' };
    for (const [x, y] of [
      [[[1, 2]], [1]],
      [tensor, tensor],
    ]) {
      const made = batchesOfSamples({ numSamples: 1, x, y } as never, place);
      await assert.rejects(allOf(made), /data must return x and y as a Float32Array or an Int32Array, row by row;/);
    }
  });

  it('says what a batch must be where something else is yielded', async () => {
    for (const batch of [undefined, null, 7, {}, { y: Int32Array.of(1) }]) {
      const wrong = batchesOf('validation.data', () => [batch as never]);
      await assert.rejects(allOf(wrong), /^ProgramError: validation\.data must yield \{ x, y \}, not /);
    }
  });

  it('refuses what nobody would read, such as weights under another name', async () => {
    const batch = { x: Float32Array.of(1), sample_weight: Float32Array.of(1) };
    const made = batchesOf('data', () => [batch]);
    await assert.rejects(allOf(made), /a batch of data has sample_weight; it can have x, y, sampleWeight/);
    const ofRead = batchesOfSamples({ numSamples: 1, getItem: () => batch }, place);
    await assert.rejects(allOf(ofRead), /what getItem returns has sample_weight/);
    const inMemory = batchesOfSamples({ numSamples: 1, ...batch }, place);
    await assert.rejects(
      allOf(inMemory),
      /what data returns has sample_weight; it can have numSamples, x, y, sampleWeight/,
    );
  });

  it('names the part whose promise is broken', async () => {
    const broken = batchesOf('validation.data', () => Promise.reject(new Error('no such file')));
    await assert.rejects(allOf(broken), /validation\.data of the training program threw Error: no such file/);
  });
});

describe('feedsOf', () => {
  it('refuses one array for a model with two inputs', () => {
    const feeds = ['left', 'right', 'y'].map((name, value) => ({ part: name === 'y' ? 'y' : 'x', name, value }));
    const values = feeds.map(({ value: id }) => ({ id, shape: [2, 1], dtype: 'float32', bytes: 8 }));
    const graph = { feeds, values, nodes: [] } as unknown as Graph;
    const [left, right, y] = [1, 2, 3].map((value) => Float32Array.of(value, value)) as [Dataset, Dataset, Dataset];
    assert.deepEqual(feedsOf(wantedBy(graph), { x: { left, right }, y }, 'batch 1'), [left, right, y]);
    assert.throws(() => feedsOf(wantedBy(graph), { x: left, y }, 'batch 1'), /batch 1: x must be \{ left, right \}/);
  });

  it('says where weights of time steps belong', () => {
    const sampleWeight = {
      part: 'sampleWeight',
      name: 'sampleWeight',
      shape: [2],
      dtype: 'float32',
      classes: undefined,
    } as const;
    const batch = { x: new Float32Array(), sampleWeight: new Float32Array(6) };
    assert.throws(
      () => feedsOf([sampleWeight], batch, 'batch 1'),
      /for each time step, yield y: \{ labels, weights \}/,
    );
  });

  it('says which loss fits the labels that there are', () => {
    const [indices, oneHot] = [Int32Array.of(2, 0), Float32Array.of(0, 0, 1, 1, 0, 0)];
    const labels = { part: 'y', name: 'y' } as const;
    const forEach = { ...labels, shape: [2, 3], dtype: 'float32', classes: undefined } as const;
    const ofIndices = { ...labels, shape: [2], dtype: 'int32', classes: 3 } as const;
    const x = new Float32Array();
    assert.deepEqual(feedsOf([forEach], { x, y: oneHot }, 'batch 1'), [oneHot]);
    assert.deepEqual(feedsOf([ofIndices], { x, y: indices }, 'batch 1'), [indices]);
    assert.throws(() => feedsOf([forEach], { x, y: indices }, 'batch 1'), /write sparseSoftmaxCrossEntropy$/);
    assert.throws(() => feedsOf([ofIndices], { x, y: oneHot }, 'batch 1'), /write softmaxCrossEntropy$/);
  });
});
