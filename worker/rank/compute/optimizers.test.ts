import assert from 'node:assert/strict';
import type { TrainingState } from '../../checkpoint/state.ts';
import type { BucketSizes } from '../../communication/schedule/buckets.ts';
import { buildTraining, type CompiledTraining } from '../../compile/build.ts';
import { initialState } from '../../compile/testing/initial-state.ts';
import type { Engine } from '../../engine/engine.ts';
import { openTestEngine, testEngines } from '../../engine/testing/test-engines.ts';
import type { OptimizerOptions, TrainingProgram } from '../../program/define.ts';
import { singleRankReducer } from '../../step/gradient-reducer.ts';
import { runTraining } from '../../step/run.ts';
import { everything } from '../../step/testing/small-programs.ts';
import type { FromCompute } from './messages.ts';

const steps = 13;
const cosine = { peak: 0.02, warmupSteps: 3, decay: 'cosine' } as const;
const biases = { rate: 0.1, except: ['*/bias', '*/beta'] };

type Settings = OptimizerOptions & { microBatches?: number };

/** Covers the optimizer kinds, all clipping modes, and every option that changes the structure of a step. */
const optimizers: Readonly<Record<string, Settings>> = {
  'momentum with step decay': {
    kind: 'momentum',
    momentum: 0.9,
    nesterov: true,
    learningRate: { peak: 0.05, decay: { milestones: [4, 8], gamma: 0.5 } },
    weightDecay: 0.001,
  },
  'centered rmsprop with clipping by value': {
    kind: 'rmsprop',
    learningRate: 0.005,
    centered: true,
    momentum: 0.5,
    clip: { value: 0.01 },
  },
  'adagrad with two micro-batches': {
    kind: 'adagrad',
    learningRate: (step) => 0.1 / (1 + step),
    microBatches: 2,
  },
  'adamw with clipping by norm': { kind: 'adamw', learningRate: cosine, clip: { norm: 0.1 }, weightDecay: biases },
  'adam with clipping by global norm and three micro-batches': {
    kind: 'adam',
    learningRate: cosine,
    clip: { globalNorm: 0.1 },
    weightDecay: biases,
    microBatches: 3,
  },
};

/** Batch normalisation, dropout and constraints. */
const programOf = (settings: OptimizerOptions): TrainingProgram => ({
  ...everything,
  optimizer: () => settings,
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.conv2d({ inputShape: [6, 6, 1], filters: 4, kernelSize: 3, kernelConstraint: 'nonNeg' }),
        tf.layers.batchNormalization({}),
        tf.layers.flatten(),
        tf.layers.dropout({ rate: 0.2 }),
        tf.layers.dense({ units: 3, kernelConstraint: tf.constraints.maxNorm({ maxValue: 0.5, axis: 0 }) }),
      ],
    }),
});

interface Run {
  state: TrainingState;
  snapshots: readonly TrainingState[];
}

async function run(training: CompiledTraining, state = initialState(training)): Promise<Run> {
  const snapshots: TrainingState[] = [];
  const warnings: string[] = [];
  const finished = await runTraining({
    training,
    reducer: singleRankReducer(training),
    state,
    rank: 0,
    worldSize: 1,
    steps,
    checkpointEverySteps: 5,
    clock: () => performance.now(),
    post: (message: FromCompute) => {
      if (message.kind === 'checkpoint') snapshots.push(message.state);
      if (message.kind === 'step' && message.warning !== undefined) warnings.push(message.warning);
    },
    stopAfter: () => undefined,
  });
  assert.deepEqual(warnings, []);
  assert.ok(finished.measuredPeakBytes <= training.plan.peak.bytes);
  return { state: finished.state, snapshots };
}

const bits = ({ tensors }: TrainingState) =>
  new Map(
    tensors.map(({ name, data }) => [name, Buffer.from(data.buffer, data.byteOffset, data.byteLength).toString('hex')]),
  );

for (const name of testEngines) {
  describe(`runs on the ${name} engine${name === 'wasm' ? '' : ' @native'}`, () => {
    let engine: Engine;
    before(async () => {
      engine = await openTestEngine(name);
    });

    const build = (
      { microBatches = 1, ...settings }: Settings,
      changes: { singleRank?: boolean; bucketSizes?: BucketSizes } = {},
    ) =>
      buildTraining({
        program: programOf(settings),
        parameters: {},
        batchSize: 8 * microBatches,
        microBatchSize: 8,
        seed: 7,
        recycling: true,
        fixed: { forwardSegments: 2 },
        engine,
        ...changes,
      });

    for (const [optimizer, settings] of Object.entries(optimizers)) {
      it(`resume exactly from a checkpoint: ${optimizer}`, async () => {
        const whole = await run(await build(settings));
        assert.deepEqual(
          whole.snapshots.map(({ step }) => step),
          [5, 10],
        );
        for (const snapshot of whole.snapshots) {
          const resumed = await run(await build(settings), snapshot);
          assert.deepEqual(bits(resumed.state), bits(whole.state));
        }
        assert.equal(engine.liveBytes(), 0);
      });

      it(`give the same weights with and without a reducer: ${optimizer}`, async () => {
        const { state: expected } = await run(await build(settings));
        const { state } = await run(await build(settings, { singleRank: true }));
        // XLA fuses the two steps differently. The bias before batch normalization has only rounding error as its
        // gradient, which adaptive optimizers amplify, and the moving mean follows it.
        if (name !== 'xla') return assert.deepEqual(bits(state), bits(expected));
        state.tensors.forEach(({ name: tensor, data }, at) => {
          const isNear = data.every((value, i) => Math.abs(value - expected.tensors[at]!.data[i]!) < 1e-4);
          assert.ok(isNear || /conv2d1\/bias|moving_mean/.test(tensor), tensor);
        });
      });
    }

    it('keep weights within the constraints of their layers', async () => {
      const { state } = await run(await build({ kind: 'sgd', learningRate: 0.5 }));
      const dataOf = (wanted: string) => [...(state.tensors.find(({ name: own }) => own === wanted)?.data ?? [])];
      const filter = dataOf('conv2d1/kernel');
      assert.ok(filter.some((weight) => weight > 0) && filter.every((weight) => weight >= 0), filter.join(' '));
      const kernel = dataOf('dense1/kernel');
      const norms = [0, 1, 2].map((unit) => Math.hypot(...kernel.filter((_, at) => at % 3 === unit)));
      assert.ok(Math.max(...norms) > 0.49 && Math.max(...norms) < 0.5001, norms.join(' '));
    });
  });
}
