import assert from 'node:assert/strict';
import { estimatedTarget } from '../compile/plan-target.ts';
import { Planner } from '../compile/planner.ts';
import type { TrainingProgram } from '../program/define.ts';
import { predictTradeOff } from './trade-off.ts';

/** The head's gradient outweighs the logits, so a chunked loss raises the peak. */
const program: TrainingProgram = {
  model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [512], units: 512 })] }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  data: () => ({ numSamples: 1, x: new Float32Array(512), y: new Int32Array(1) }),
};

describe('predictTradeOff', function () {
  this.timeout(60_000);

  it('finds the largest batch even if a chunked loss would not fit', async () => {
    const target = estimatedTarget({ device: 'cpu', precision: 'float32' });
    const trace = (batchSize: number) =>
      Planner.trace({ program, parameters: {}, batchSize, seed: 1, recycling: true, singleRank: true }, target);
    const { peakBytes: budgetBytes } = await (await trace(64)).plan();
    for (const batchSize of [32, 64]) {
      const planner = await trace(batchSize);
      const { budget } = await predictTradeOff(planner, await planner.plan(), { batchSize, budgetBytes });
      assert.equal(budget?.largestBatchSize, 64);
    }
  });
});
