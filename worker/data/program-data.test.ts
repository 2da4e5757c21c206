import assert from 'node:assert/strict';
import { dataTf as tf } from '../engine/data-tf.ts';
import type { Dataset, TrainingProgram } from '../program/define.ts';
import type { FeedSpec } from './batch.ts';
import { imageFolder } from './image/folder.ts';
import { ProgramData } from './program-data.ts';

/** Sample i has the label i and the features [2i, 2i + 1]. */
const sampleOf = (label: number) => ({ xs: [2 * label, 2 * label + 1], ys: label });
const specsForBatchSize = (batchSize: number): FeedSpec[] => [
  { part: 'x', name: 'x', shape: [batchSize, 2], dtype: 'float32', classes: undefined },
  { part: 'y', name: 'y', shape: [batchSize], dtype: 'int32', classes: undefined },
];

interface ReadOptions {
  rank?: number;
  worldSize?: number;
  batchSize?: number;
  startStep?: number;
  steps?: number;
}

async function open(data: () => Dataset, { rank = 0, worldSize = 1, batchSize = 4 }: ReadOptions = {}) {
  const program = { data, validation: { data } } as unknown as TrainingProgram;
  return await ProgramData.open(program, {
    parameters: {},
    rank,
    worldSize,
    batchSize,
    seed: 5,
    startStep: 0,
    startSample: 0,
  });
}

/** The labels of each batch. */
async function labelsOf(
  data: () => Dataset,
  options: ReadOptions = {},
  part: 'training' | 'validationData' = 'training',
) {
  const { rank = 0, worldSize = 1, batchSize = 4, startStep = 0, steps = 6 } = options;
  const opened = await open(data, options);
  const shard = {
    rank,
    worldSize,
    batchSize,
    seed: 5,
    startStep,
    startSample: startStep * worldSize * batchSize,
    steps,
  };
  const labels: number[][] = [];
  for await (const { feeds } of opened[part](specsForBatchSize(batchSize), shard)) {
    const [x, y] = feeds as [Float32Array, Float32Array];
    assert.deepEqual(
      [...x],
      [...y].flatMap((label) => sampleOf(label).xs),
    );
    labels.push([...y]);
  }
  return labels;
}

const numbers = Array.from({ length: 10 }, (_, at) => at);
const singles = () => tf.data.array(numbers.map(sampleOf));
const kinds: Readonly<Record<string, () => Dataset>> = {
  'a dataset of samples': singles,
  'a dataset of batches': () => singles().batch(3),
  'an indexed dataset': () => ({
    numSamples: 10,
    getItem: async (index) => ({ x: Float32Array.from(sampleOf(index).xs), y: Int32Array.of(index) }),
  }),
  'an in-memory dataset': () => ({
    numSamples: 10,
    x: Float32Array.from(numbers.flatMap((label) => sampleOf(label).xs)),
    y: Int32Array.from(numbers),
  }),
};

describe("a program's data", () => {
  // Use the data thread's backend. Other tests may have loaded the WASM backend, which has higher priority.
  before(() => tf.setBackend('cpu'));

  for (const [kind, data] of Object.entries(kinds)) {
    it(`is independent of the world size, has each sample once per epoch, and resumes at any step: ${kind}`, async () => {
      const full = await labelsOf(data, { batchSize: 4, steps: 6 });
      const [first, second] = [full.flat().slice(0, 10), full.flat().slice(10, 20)];
      for (const pass of [first, second])
        assert.deepEqual(
          pass.toSorted((a, b) => a - b),
          numbers,
        );
      if (kind === 'a dataset of batches') assert.deepEqual(first, numbers);
      else assert.notDeepEqual(first, second);
      for (const startStep of [0, 1, 5]) {
        const ranks = await Promise.all(
          [0, 1].map((rank) => labelsOf(data, { rank, worldSize: 2, batchSize: 2, startStep, steps: 6 })),
        );
        const joined = ranks[0]?.map((labels, step) => [...labels, ...(ranks[1]?.[step] ?? [])]);
        assert.deepEqual(joined, full.slice(startStep));
      }
    });

    it(`is sharded across ranks without shuffling for validation: ${kind}`, async () => {
      const ranks = await Promise.all([0, 1].map((rank) => labelsOf(data, { rank, worldSize: 2 }, 'validationData')));
      assert.deepEqual(ranks, [
        [
          [0, 1, 2, 3],
          [8, 9],
        ],
        [[4, 5, 6, 7]],
      ]);
    });
  }

  it('accepts tensors, columns and typed arrays as dataset elements, and leaks no tensors', async () => {
    const before = tf.memory().numTensors;
    const elements: Readonly<Record<string, (label: number) => unknown>> = {
      tensors: (label) => ({ xs: tf.tensor1d(sampleOf(label).xs), ys: tf.scalar(label, 'int32') }),
      columns: (label) => ({ xs: { left: 2 * label, right: 2 * label + 1 }, ys: { label } }),
      'typed arrays': (label) => ({ x: Float64Array.from(sampleOf(label).xs), y: Uint8Array.of(label) }),
    };
    for (const make of Object.values(elements)) {
      const data = () =>
        tf.data.generator(function* () {
          for (const label of numbers) yield make(label) as never;
        });
      assert.deepEqual((await labelsOf(data, {}, 'validationData')).flat(), numbers);
    }
    assert.equal(tf.memory().numTensors, before);
  });

  it('reports an error of getItem in the first batch as an error of data', async () => {
    const getItem = () => {
      throw new Error('the database is down');
    };
    await assert.rejects(
      open(() => ({ numSamples: 10, getItem })),
      { code: 'dataThrew', message: 'data of the training program threw Error: the database is down' },
    );
  });

  it('reports an unknown option of a dataset function as a bad option', async () => {
    await assert.rejects(
      open(() => imageFolder('/images', { transform: [] } as never)),
      { code: 'badOption', message: /^the second argument of imageFolder has transform; it can have transforms,/ },
    );
  });

  it('reports invalid dataset elements', async () => {
    const wrong: readonly [object[], RegExp][] = [
      [
        [{ xs: [1, 2], ys: 'setosa' }],
        /ys of a dataset element must be numeric, but has the type string ⟪'setosa'⟫.*dataset\.map/,
      ],
      [
        [{ features: [1, 2] }],
        /elements of a dataset must be \{ xs, ys \}, but one is not ⟪\{ features: \[ 1, 2 \] \}⟫/,
      ],
      [[{ xs: [1, 2, 3], ys: 0 }], /element 1: x has 3 values, which is not a multiple of the 2 per sample/],
      [[], /the dataset that data returned has no elements/],
    ];
    for (const [elements, expected] of wrong) {
      const data = () => tf.data.array(elements as never[]);
      await assert.rejects(labelsOf(data), expected);
    }
  });

  it('is checked for validation as it is for training', async () => {
    const valid = kinds['an in-memory dataset']!;
    const wrong: [object, RegExp][] = [
      [{ numSamples: 4 }, /validation\.data declares 4 samples, but y has 10 numbers/],
      [{ numSamples: Number.NaN, getItem: () => ({}) }, /validation\.data declares NaN samples/],
      [{ x: numbers }, /validation\.data must return x as a Float32Array/],
      [{ sampleWeights: new Float32Array(10) }, /the result of validation\.data has sampleWeights/],
    ];
    for (const [change, expected] of wrong) {
      const results = [valid(), Object.assign(valid(), change)];
      await assert.rejects(
        labelsOf(() => results.shift()!, {}, 'validationData'),
        expected,
      );
    }
  });

  it('uses the size that a stream declares, and reads the same batches', async () => {
    const batches = () =>
      numbers.map((label) => ({ x: Float32Array.from(sampleOf(label).xs), y: Int32Array.of(label) }));
    for (const stream of [singles, batches]) {
      const sized = (size = 10) => Object.assign(stream(), { numSamples: size });
      assert.equal((await open(stream)).samples, undefined);
      assert.equal((await open(() => sized())).samples, 10);
      assert.deepEqual(await labelsOf(() => sized(), { batchSize: 1 }), await labelsOf(stream, { batchSize: 1 }));
      await assert.rejects(
        open(() => sized(0)),
        /declares 0 samples/,
      );
    }
  });
});
