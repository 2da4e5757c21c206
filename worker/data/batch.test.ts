import assert from 'node:assert/strict';
import { captureTraining } from '../graph/capture.ts';
import type { Graph } from '../graph/graph.ts';
import type { Batch, BatchData as Dataset, TrainingProgram } from '../program/define.ts';
import { batchesOf, feedSpecs, feedsOf } from './batch.ts';
import { batchesOfSamples } from './samples.ts';

const shard = { rank: 0, worldSize: 1, batchSize: 1, seed: 1, startStep: 0, startSample: 0 };

describe('batchesOf', () => {
  const allOf = async (dataset: AsyncIterable<Batch>): Promise<Batch[]> => {
    const all: Batch[] = [];
    for await (const batch of dataset) all.push(batch);
    return all;
  };
  const batches: Batch[] = [1, 2].map((x) => ({ x: Float32Array.of(x), y: Int32Array.of(x) }));

  it('accepts an array, an iterator and an async generator', async () => {
    const makers = [
      () => batches,
      () => batches.values(),
      async function* dataset() {
        yield* await Promise.resolve(batches);
      },
    ];
    for (const make of makers) assert.deepEqual(await allOf(batchesOf('data', make())), batches);
  });

  it('rejects a result that is not iterable', async () => {
    for (const dataset of [batches[0], undefined, 7]) {
      const wrong = batchesOf('data', dataset as never);
      await assert.rejects(allOf(wrong), /^ProgramError: data must return an iterable of batches/);
    }
  });

  it('explains how to return samples that lack numSamples or are plain arrays or tensors', async () => {
    const counted = batchesOf('data', { x: [1], y: [2] } as never);
    await assert.rejects(
      allOf(counted),
      /not \{ x, y \}; if this is the entire dataset, return \{ numSamples, x, y \}/,
    );
    const tensor = { shape: [1], dtype: 'float32' };
    for (const [x, y] of [
      [[[1, 2]], [1]],
      [tensor, tensor],
    ]) {
      const dataset = batchesOfSamples({ numSamples: 1, x, y } as never, shard);
      await assert.rejects(allOf(dataset), /data must return x and y as a Float32Array or an Int32Array, row by row;/);
    }
  });

  it('rejects a yielded value that is not a batch', async () => {
    for (const batch of [undefined, null, 7, {}, { y: Int32Array.of(1) }]) {
      const wrong = batchesOf('validation.data', [batch as never]);
      await assert.rejects(allOf(wrong), /^ProgramError: validation\.data must yield \{ x, y \}, not /);
    }
  });

  it('rejects unknown keys, such as a misspelled sampleWeight', async () => {
    const batch = { x: Float32Array.of(1), sample_weight: Float32Array.of(1) };
    const dataset = batchesOf('data', [batch]);
    await assert.rejects(allOf(dataset), /a batch of data has sample_weight; it can have x, y, sampleWeight/);
    const ofRead = batchesOfSamples({ numSamples: 1, getItem: () => batch }, shard);
    await assert.rejects(allOf(ofRead), /the result of getItem has sample_weight/);
    const inMemory = batchesOfSamples({ numSamples: 1, ...batch }, shard);
    await assert.rejects(
      allOf(inMemory),
      /the result of data has sample_weight; it can have numSamples, x, y, sampleWeight/,
    );
  });

  it('names the function whose iterator threw', async () => {
    const next = () => Promise.reject(new Error('no such file'));
    const broken = batchesOf('validation.data', { [Symbol.asyncIterator]: () => ({ next }) });
    await assert.rejects(allOf(broken), /validation\.data of the training program threw Error: no such file/);
  });
});

describe('feedsOf', () => {
  it('rejects a single array for a model with two inputs', () => {
    const feeds = ['left', 'right', 'y'].map((name, value) => ({ part: name === 'y' ? 'y' : 'x', name, value }));
    const values = feeds.map(({ value: id }) => ({ id, shape: [2, 1], dtype: 'float32', bytes: 8 }));
    const graph = { feeds, values, nodes: [] } as unknown as Graph;
    const [left, right, y] = [1, 2, 3].map((value) => Float32Array.of(value, value)) as [Dataset, Dataset, Dataset];
    assert.deepEqual(feedsOf(feedSpecs(graph), { x: { left, right }, y }, 'batch 1'), [left, right, y]);
    assert.throws(() => feedsOf(feedSpecs(graph), { x: left, y }, 'batch 1'), /batch 1: x must be \{ left, right \}/);
  });

  it('explains how to pass per-time-step weights', () => {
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
      /to weight each time step, yield y: \{ labels, weights \}/,
    );
  });

  it('suggests the loss that matches the label format', () => {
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

describe('targets of a multi-output model', () => {
  it('must be keyed by name, unless the losses are a list', () => {
    const spec = { part: 'y', shape: [1], dtype: 'float32', classes: undefined } as const;
    const specs = ['box', 'label'].map((name) => ({ ...spec, name }));
    const x = Float32Array.of(1);
    for (const y of [[x, x], { 0: x, 1: x }])
      assert.throws(() => feedsOf(specs, { x, y }, 'batch'), /y must be \{ box, label \}.*not a list/);
    const indexed = specs.map((each, index) => ({ ...each, index }));
    const [box, label] = [Float32Array.of(2), Float32Array.of(3)];
    for (const y of [[box, label], { 0: box, 1: label }, { label, box }])
      assert.deepEqual(feedsOf(indexed, { x, y }, 'batch'), [box, label]);
    assert.throws(
      () => feedsOf(indexed, { x, y: [x, x, x] }, 'batch'),
      /list of 3, but the losses need \[box, label\]/,
    );
  });
});

describe('the labels of a sigmoid cross-entropy', () => {
  async function feed(y: Float32Array, more: Partial<Batch> = {}) {
    const batch = { x: new Float32Array(2), y, ...more };
    const program: TrainingProgram = {
      model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [1], units: 1, activation: 'sigmoid' })] }),
      loss: 'binaryCrossentropy',
      optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
      data: () => [batch],
    };
    const { graph } = await captureTraining({ program, parameters: {}, batchSize: 2, seed: 1, example: batch });
    return feedsOf(feedSpecs(graph), batch, 'the batch');
  }

  it('cannot be other classes than 0 and 1, unless a weight may hide them', async () => {
    await assert.rejects(feed(Float32Array.of(1, 2)), /y has 2, but .* from 0 to 1.*sparseSoftmaxCrossEntropy/);
    await assert.rejects(feed(Float32Array.of(-1, 1)), /y has -1/);
    await feed(Float32Array.of(0.3, 1.0001));
    await feed(Float32Array.of(-1, 1), { sampleWeight: Float32Array.of(0, 1) });
  });
});
