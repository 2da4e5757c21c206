import assert from 'node:assert/strict';
import { type BuildRequest, buildTraining } from '../compile/build.ts';
import type { Engine } from '../engine/engine.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { AllReduceError } from '../errors/all-reduce-error.ts';
import type { Batch, LossFunction, Tensor, TrainingProgram } from '../program/define.ts';
import { singleRankReducer } from './gradient-reducer.ts';
import type { TrainingEvent } from './messages.ts';
import { everything, plain } from './testing/small-programs.ts';
import { postedOf, type SingleRankResult, trainSingleRank } from './testing/train-single-rank.ts';

const build = (engine: Engine, program: TrainingProgram, changes: Partial<BuildRequest> = {}) =>
  buildTraining({
    program,
    parameters: {},
    batchSize: 8,
    seed: 7,
    recycling: true,
    fixed: { forwardSegments: 3 },
    engine,
    ...changes,
  });
const lossesOf = (result: SingleRankResult) => postedOf(result, 'step').map(({ loss }) => loss as number);
const distance = (a: number[], b: number[]) => Math.max(...a.map((value, at) => Math.abs(value - (b[at] as number))));

/** Fills the inputs of step 3 with `value`. With 0, the loss is √0, which is finite, unlike its gradient. */
const failingInStep3 = (value: number): TrainingProgram => ({
  model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [2], units: 1, useBias: false })] }),
  loss: ((tf, _, prediction) => tf.sqrt(tf.mean(tf.square(prediction)))) satisfies LossFunction,
  optimizer: () => ({ kind: 'adam', learningRate: 0.01, clip: { value: 1 } }),
  *data(): Generator<Batch> {
    for (let step = 1; ; step++) yield { x: new Float32Array(16).fill(step === 3 ? value : 1), y: new Float32Array(8) };
  },
});

/** The loss is the variance E[p²] − E[p]² of predictions that bfloat16 holds exactly: 101 and 103, so it is 1. */
const varianceLoss: TrainingProgram = {
  model: (tf) =>
    tf.sequential({
      layers: [tf.layers.dense({ inputShape: [1], units: 1, useBias: false, kernelInitializer: 'ones' })],
    }),
  loss: ((tf, _, prediction) => {
    const mean = (x: Tensor) => tf.matMul(tf.div(tf.ones([1, 8]), 8), x);
    return tf.sum(tf.sub(mean(tf.mul(prediction, prediction)), tf.square(mean(prediction))));
  }) satisfies LossFunction,
  optimizer: () => ({ kind: 'sgd', learningRate: 0.25 }),
  data: () => ({ numSamples: 8, x: Float32Array.of(101, 103, 101, 103, 101, 103, 101, 103), y: new Float32Array(8) }),
};

describe('runTraining on the XLA engine @native', () => {
  let engine: Engine;
  beforeEach(async () => {
    engine = await openTestEngine('xla');
  });
  afterEach(() => engine.dispose());

  it('matches the WASM engine, including dropout masks, in the planned bytes', async () => {
    const expected = lossesOf(await trainSingleRank(await build(await openTestEngine('wasm'), everything)));
    for (const changes of [
      { singleRank: true },
      { bucketSizes: { bucketBytes: 64, maxBytes: 64 } },
      { recycling: false },
    ]) {
      const training = await build(engine, everything, changes);
      const result = await trainSingleRank(training);
      assert.ok(distance(lossesOf(result), expected) < 1e-4, JSON.stringify(changes));
      assert.deepEqual(
        postedOf(result, 'step').flatMap(({ warning }) => warning ?? []),
        [],
      );
      assert.equal(result.finished.measuredPeakBytes, training.plan.peak.bytes);
      assert.equal(engine.liveBytes(), 0);
    }
  });

  it('follows float32 training in bfloat16, and keeps float32 master weights', async () => {
    const expected = lossesOf(await trainSingleRank(await build(await openTestEngine('wasm'), plain)));
    const mixed = await openTestEngine('xla', { precision: 'bfloat16' });
    const result = await trainSingleRank(await build(mixed, plain, { gradientType: 'bf16' }));
    mixed.dispose();
    const difference = distance(lossesOf(result), expected);
    assert.ok(difference > 1e-4 && difference < 0.02, `the losses differ by ${difference}`);
    for (const { data } of result.finished.state.tensors)
      assert.ok(new Uint32Array(data.buffer).some((word) => word & 0xffff));
  });

  it('computes the products and matmuls of a loss in float32 with bfloat16', async () => {
    const mixed = await openTestEngine('xla', { precision: 'bfloat16' });
    const training = await build(mixed, varianceLoss, { singleRank: true, fixed: { forwardSegments: 1 } });
    const result = await trainSingleRank(training, { steps: 2 });
    mixed.dispose();
    // The loss is w², so each step halves w.
    assert.deepEqual(lossesOf(result), [1, 0.25]);
  });

  for (const singleRank of [true, false]) {
    it(`tells a non-finite gradient from a non-finite loss, ${singleRank ? 'without' : 'with'} an all-reduce`, async () => {
      for (const [value, message] of [
        [0, /^the gradient of dense1\/kernel became NaN or infinite in step 3;/],
        [Number.NaN, /^the loss became NaN or infinite in step 3;/],
      ] as const) {
        for (const checkpointEverySteps of [3, 10]) {
          const training = await build(engine, failingInStep3(value), { singleRank });
          const post = ({ kind }: TrainingEvent) => assert.notEqual(kind, 'checkpoint');
          await assert.rejects(trainSingleRank(training, { checkpointEverySteps, post }), { message });
        }
      }
    });
  }

  it('gives each step its own time on a CPU, even if the copy of its loss is slow', async () => {
    const training = await build(engine, plain, { singleRank: true, fixed: { forwardSegments: 1 } });
    // Each execution takes a second, and the loss of every third step arrives only after the next execution.
    let executions = 0;
    const run = engine.run.bind(engine);
    engine.run = (...call) => {
      executions += 1;
      return run(...call);
    };
    const transfers = engine.transfers!;
    const wait = transfers.wait.bind(transfers);
    const awaited = new Set<number>();
    transfers.wait = (transfer) => {
      awaited.add(transfer);
      wait(transfer);
    };
    transfers.arrived = (transfer) => awaited.has(transfer) || executions % 3 !== 0;
    const result = await trainSingleRank(training, { checkpointEverySteps: 100, clock: () => 1000 * executions });
    const seconds = postedOf(result, 'step').map((step) => step.seconds);
    assert.deepEqual(seconds, Array<number>(12).fill(1));
  });

  it('posts no step or checkpoint after a failed all-reduce', async () => {
    for (const goodChecks of [4, 5]) {
      let checks = 0;
      const check = () => {
        if (++checks > goodChecks) throw new AllReduceError('peerLost', 'rank 1 is gone');
      };
      const training = await build(engine, plain);
      const posted: (number | string)[] = [];
      const running = trainSingleRank(training, {
        reducer: Object.assign(singleRankReducer(training), { check }),
        post: (message) =>
          message.kind === 'phase' || posted.push(message.kind === 'step' ? message.step : message.kind),
      });
      await assert.rejects(running, { name: 'AllReduceError', code: 'peerLost' });
      assert.deepEqual(posted, [1, 2, 3, 4, 5].slice(0, goodChecks));
    }
  });
});
