import assert from 'node:assert/strict';
import mnist from '../../worker/builtin/mnist.ts';
import { type BuildRequest, buildTraining } from '../../worker/compile/build.ts';
import { initialState } from '../../worker/compile/testing/initial-state.ts';
import { openEngine } from '../../worker/engine/open.ts';
import type { TrainingProgram } from '../../worker/program/define.ts';
import type { FromCompute } from '../../worker/rank/compute/messages.ts';
import { singleRankReducer } from '../../worker/step/gradient-reducer.ts';
import { runTraining } from '../../worker/step/run.ts';
import vgg from './programs/vgg.ts';
import { runStock } from './stock-run.ts';
import { trainSingleRank } from './train/single-rank.ts';

const programs: [string, TrainingProgram][] = [
  ['mnist', mnist as unknown as TrainingProgram],
  ['a small VGG', vgg],
];

describe('memory of a training step', () => {
  for (const [name, program] of programs) {
    const request = async (): Promise<BuildRequest> => {
      const engine = await openEngine('wasm');
      return { program, parameters: { learningRate: 0.01 }, batchSize: 4, seed: 42, recycling: true, engine };
    };

    it(`matches the plan after every event and at the peak: ${name}`, async () => {
      const training = await buildTraining(await request());
      const warnings: string[] = [];
      const { measuredPeakBytes } = await runTraining({
        training,
        reducer: singleRankReducer(training),
        state: initialState(training),
        rank: 1,
        worldSize: 1,
        steps: 3,
        checkpointEverySteps: 2,
        clock: () => performance.now(),
        post: (message: FromCompute) => {
          if (message.kind === 'step') warnings.push(...(message.warning === undefined ? [] : [message.warning]));
        },
        stopAfter: () => undefined,
      });
      assert.deepEqual(warnings, []);
      assert.equal(measuredPeakBytes, training.plan.peak.bytes);
    });

    it(`is without recycling exactly what the report says, and less than in TensorFlow.js: ${name}`, async () => {
      const options = await request();
      const { recyclingComparison } = await buildTraining({ ...options, singleRank: true, comparesRecycling: true });
      const { peakBytes } = await trainSingleRank(
        await buildTraining({ ...options, singleRank: true, recycling: false }),
        2,
      );
      const stock = await runStock({ ...options, steps: 2 });
      assert.equal(recyclingComparison?.withoutRecyclingBytes, peakBytes);
      assert.ok(peakBytes < stock.peakBytes, `${peakBytes}, and ${stock.peakBytes} in TensorFlow.js`);
    });
  }

  it("is measured for TensorFlow.js's gradient tape with a map-style dataset", async () => {
    const program: TrainingProgram = {
      model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [2], units: 2 })] }),
      loss: 'sparseSoftmaxCrossEntropy',
      optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
      data: async () => ({ numSamples: 3, x: new Float32Array(6), y: new Int32Array(3) }),
    };
    const options = { program, parameters: {}, batchSize: 2, seed: 42 };
    const { peakBytes, seconds } = await runStock({ ...options, steps: 2 });
    assert.ok(peakBytes > 0);
    assert.equal(seconds.length, 2);
  });

  it('is at least 60 % below stock for the small VGG', async () => {
    const request = { program: vgg, parameters: {}, batchSize: 16, seed: 42, recycling: true };
    const { plan } = await buildTraining({ ...request, engine: await openEngine('wasm') });
    const stock = await runStock({ ...request, steps: 1 });
    assert.ok(plan.peak.bytes <= 0.4 * stock.peakBytes);
  });
});
