import assert from 'node:assert/strict';
import { buildTraining } from '../compile/build.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import type { TrainingProgram } from '../program/define.ts';
import { singleRankReducer } from './gradient-reducer.ts';
import { trainSingleRank } from './testing/train-single-rank.ts';

const microBatches = 4;
const steps = 3;

/** The labels may be -100, so the count of the loss depends on the data. */
const masked: TrainingProgram = {
  model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [1], units: 3 })] }),
  loss: { fn: 'sparseSoftmaxCrossEntropy', ignoreIndex: -100 },
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  data: () => ({ numSamples: 4, x: Float32Array.of(1, 2, 3, 4), y: Int32Array.of(0, -100, 1, 2) }),
};

describe('loading the batch of the next step', () => {
  it('is spread over the passes, and its counts are sent before the gradients', async () => {
    const engine = await openTestEngine('wasm');
    const request = { program: masked, parameters: {}, seed: 7, recycling: true, engine };
    const training = await buildTraining({ ...request, batchSize: microBatches, microBatchSize: 1 });
    const log: string[] = [];
    const batchesOf = training.data.training.bind(training.data);
    training.data.training = async function* (...args) {
      const batches = batchesOf(...args);
      for await (const batch of { [Symbol.asyncIterator]: () => batches }) {
        log.push('load');
        yield batch;
      }
    };
    const reducer = singleRankReducer(training);
    const submit = reducer.submit.bind(reducer);
    reducer.submit = (bucket) => {
      log.push(bucket === training.counts!.bucket!.id ? 'counts' : 'gradients');
      submit(bucket);
    };
    const post = ({ kind }: { kind: string }) => {
      if (kind === 'microBatch' || kind === 'step') log.push('|');
    };
    await trainSingleRank(training, { steps, reducer, post });

    const firstBatch = 'load load load load counts';
    const step = 'load | load | load | load counts gradients |';
    const lastStep = '| | | counts gradients |';
    assert.equal(log.join(' '), `${firstBatch} ${step} ${step} ${lastStep}`);
  });
});
