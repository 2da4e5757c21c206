import assert from 'node:assert/strict';
import { buildTraining } from '../compile/build.ts';
import type { Engine } from '../engine/engine.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import type { Batch, LossFunction, OptimizerOptions, TrainingProgram } from '../program/define.ts';
import type { RunRequest } from './messages.ts';
import { bits, postedOf, type SingleRankResult, trainSingleRank } from './testing/train-single-rank.ts';

/** Each list is a step, and each number seeds one micro-batch, so NaN gives a micro-batch of NaN. */
const normalized = (steps: readonly (readonly number[])[], optimizer: OptimizerOptions): TrainingProgram => ({
  model: (tf) =>
    tf.sequential({ layers: [tf.layers.dense({ inputShape: [3], units: 2 }), tf.layers.batchNormalization({})] }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => optimizer,
  data: ({ startStep }) =>
    steps.slice(startStep).map((seeds) => ({
      x: Float32Array.from(seeds.flatMap((seed) => Array.from({ length: 12 }, (_, at) => Math.sin(seed * (at + 1))))),
      y: Int32Array.from(seeds.flatMap(() => [0, 1, 1, 0])),
    })),
});

/** The loss is √(w·x) + y. With x = 0 only its gradient is non-finite, and with y = ∞ only the loss. */
const squareRoot = (batches: readonly (readonly [x: number, y: number])[]): TrainingProgram => ({
  model: (tf) =>
    tf.sequential({
      layers: [tf.layers.dense({ inputShape: [1], units: 1, useBias: false, kernelInitializer: 'ones' })],
    }),
  loss: ((tf, labels, prediction) => tf.add(tf.sqrt(tf.mean(prediction)), tf.mean(labels))) satisfies LossFunction,
  optimizer: () => ({ kind: 'adam', learningRate: (step) => 0.1 / (step + 1), epsilon: 1e-8 }),
  data: () => batches.map(([x, y]): Batch => ({ x: new Float32Array(4).fill(x), y: new Float32Array(4).fill(y) })),
});

const tensorBits = ({ finished }: SingleRankResult) => bits({ ...finished.state, step: 0 });

for (const name of ['wasm', 'xla'] as const) {
  describe(`skipping non-finite steps on the ${name} engine${name === 'wasm' ? '' : ' @native'}`, () => {
    let engine: Engine;
    beforeEach(async () => {
      engine = await openTestEngine(name);
    });
    afterEach(() => engine.dispose());

    const train = async (
      program: TrainingProgram,
      maxSkippedSteps: number,
      changes: Partial<RunRequest>,
      microBatches = 1,
    ) => {
      const batch = { batchSize: 4 * microBatches, microBatchSize: 4 };
      const request = { program, parameters: {}, ...batch, seed: 7, recycling: true, engine, maxSkippedSteps };
      // XLA rounds differently if updates are fused into the backward pass, so the reference uses buckets too.
      return await trainSingleRank(await buildTraining({ ...request, singleRank: maxSkippedSteps > 0 }), changes);
    };

    for (const [optimizer, seeds] of [
      [{ kind: 'adamw', learningRate: 0.1 }, [[NaN], [1], [2], [NaN], [3], [4], [NaN]]],
      [
        { kind: 'adam', learningRate: 0.1, clip: { globalNorm: 1 } },
        [
          [1, 2],
          [NaN, 3],
          [4, 5],
          [6, NaN],
          [7, 8],
          [NaN, NaN],
        ],
      ],
    ] as const) {
      it(`ends with the state of a run without those batches, also after resuming: ${optimizer.kind}`, async () => {
        const microBatches = seeds[0].length;
        const kept = seeds.filter((step: readonly number[]) => !step.some(Number.isNaN));
        const expected = tensorBits(await train(normalized(kept, optimizer), 0, { steps: kept.length }, microBatches));
        const program = normalized(seeds, optimizer);
        const steps = seeds.length;
        const whole = await train(program, 3, { steps }, microBatches);
        assert.deepEqual(tensorBits(whole), expected);
        assert.deepEqual(
          postedOf(whole, 'step').filter(({ loss, warning }) => Number.isNaN(loss) || warning),
          [],
        );

        const { state } = (await train(program, 3, { steps: 4 }, microBatches)).finished;
        const resumed = await train(program, 3, { steps, state }, microBatches);
        assert.deepEqual(tensorBits(resumed), expected);
        assert.equal(postedOf(resumed, 'step').at(-1)?.skippedSteps, 3);
      });
    }

    const program = squareRoot([
      [4, 0],
      [0, 0],
      [9, 0],
      [1, Infinity],
      [2, 0],
      [1, 0],
    ]);

    it("matches PyTorch's Adam and LambdaLR if optimizer.step() is skipped", async () => {
      const losses = postedOf(await train(program, 2, { steps: 6 }), 'step');
      assert.ok(Math.abs(Number(losses.at(-1)?.loss) - 0.9209524) < 1e-6);
    });

    it('fails at the first non-finite step beyond maxSkippedSteps', async () => {
      const message = /^training\.maxSkippedSteps \(1\) is reached, and .* rank 0 became NaN or infinite in step 4;/;
      await assert.rejects(train(program, 1, { steps: 5 }), { name: 'NonFiniteError', message });
    });
  });
}
