import assert from 'node:assert/strict';
import { setTimeout } from 'node:timers/promises';
import { buildTraining } from '../compile/build.ts';
import { extendEngine, openTestEngine } from '../engine/testing/test-engines.ts';
import type { LossFunction, TrainingProgram } from '../program/define.ts';
import { singleRankReducer } from './gradient-reducer.ts';
import type { StepDone } from './messages.ts';
import { DataStallDetector } from './step-reporter.ts';
import { postedOf, trainSingleRank } from './testing/train-single-rank.ts';

/** The loss is w·x, so the gradient is x: (3, 4) times the number of the step. */
const linear: TrainingProgram = {
  model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [2], units: 1, useBias: false })] }),
  loss: ((tf, labels, prediction) => tf.add(tf.mean(prediction), tf.mean(labels))) satisfies LossFunction,
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1, clip: { globalNorm: 1 } }),
  data: () => [1, 2, 3].map((step) => ({ x: Float32Array.of(3 * step, 4 * step), y: Float32Array.of(0) })),
};

describe('the reported gradient norm @native', () => {
  /** Each step has two equal samples. The second sample of step 2 is NaN if `isPoisoned`. */
  const pairs = (isPoisoned: boolean) => () =>
    [1, 2, 3, 4].map((step) => {
      const x = Float32Array.of(3 * step, 4 * step, 3 * step, 4 * step);
      return { x: isPoisoned && step === 2 ? x.fill(Number.NaN, 2) : x, y: new Float32Array(2) };
    });
  const splits = {
    'one pass': { singleRank: true },
    'micro-batches': { singleRank: true, microBatchSize: 1 },
    'an all-reduce': { singleRank: false },
    'an all-reduce and micro-batches': { singleRank: false, microBatchSize: 1 },
    'a skipped step, which has neither a norm nor a loss': { singleRank: true, microBatchSize: 1, maxSkippedSteps: 1 },
  };
  for (const [name, split] of Object.entries(splits)) {
    it(`is that of each step's mean gradient before clipping, with ${name}`, async () => {
      const engine = await openTestEngine('xla');
      try {
        const skips = 'maxSkippedSteps' in split;
        const program = { ...linear, data: pairs(skips) };
        const request = { program, parameters: {}, batchSize: 2, seed: 7, recycling: true, engine, ...split };
        const result = await trainSingleRank(await buildTraining(request), { steps: 4, checkpointEverySteps: 3 });
        const applied = skips ? [1, 3, 4] : [1, 2, 3, 4];
        assert.deepEqual(
          postedOf(result, 'gradientNorm').map(({ step, norm }) => [step, norm]),
          applied.map((step) => [step, 5 * step]),
        );
        const stepsWith = (has: (done: StepDone) => boolean | undefined) =>
          postedOf(result, 'step').flatMap((done) => (has(done) ? [done.step] : []));
        assert.deepEqual(
          stepsWith(({ hasGradientNorm }) => hasGradientNorm),
          applied,
        );
        assert.deepEqual(
          stepsWith(({ loss }) => loss !== undefined),
          applied,
        );
      } finally {
        engine.dispose();
      }
    });
  }
});

describe("a rank's own loss", () => {
  it('is the mean over its tokens, however many the other ranks have', async () => {
    const program: TrainingProgram = {
      model: (tf) =>
        tf.sequential({ layers: [tf.layers.dense({ inputShape: [2, 1], units: 3, kernelInitializer: 'zeros' })] }),
      loss: 'sparseSoftmaxCrossEntropy',
      optimizer: () => ({ kind: 'sgd', learningRate: 1e-9 }),
      data: () => [Int32Array.of(0, 1, 0, -100), Int32Array.of(0, 2, 0, 2)].map((y) => ({ x: new Float32Array(4), y })),
    };
    const engine = await openTestEngine('wasm');
    const training = await buildTraining({
      program,
      parameters: {},
      batchSize: 2,
      microBatchSize: 1,
      seed: 7,
      recycling: true,
      engine,
    });
    // Each step has 10 tokens, of which this rank has 3 and then 4.
    const reducer = Object.assign(singleRankReducer(training), { awaitValues: () => Float32Array.of(10) });
    const steps = postedOf(await trainSingleRank(training, { steps: 2, worldSize: 2, reducer }), 'step');
    const relative = (loss = Number.NaN) => Number((loss / Math.log(3)).toFixed(5));
    assert.deepEqual(
      steps.map(({ loss, ownLoss }) => [relative(loss), relative(ownLoss)]),
      [0.6, 0.8].map((share) => [share, 1]),
    );
  });
});

describe('the time of a step', () => {
  it('is its own, even if its loss arrives only after the next step has begun', async () => {
    const engine = await openTestEngine('wasm');
    const data = () => Array.from({ length: 6 }, () => ({ x: Float32Array.of(3, 4), y: Float32Array.of(0) }));
    const request = { parameters: {}, batchSize: 1, seed: 7, recycling: true, engine, singleRank: true };
    const training = await buildTraining({ ...request, program: { ...linear, data } });
    // Each kernel takes a second, and every second loss is late when it is first polled.
    let [nowMs, sent, late] = [0, 0, 0];
    const [run, send] = [engine.run.bind(engine), engine.send.bind(engine)];
    Object.assign(engine, {
      run: (...args: Parameters<typeof run>) => {
        nowMs += 1000;
        return run(...args);
      },
      send: (...args: Parameters<typeof send>) => {
        late = ++sent % 2;
        return send(...args);
      },
      transfers: { arrived: () => late-- <= 0, wait() {}, endOfExecutions: () => 0 },
    });
    const result = await trainSingleRank(training, { steps: 6, checkpointEverySteps: 100, clock: () => nowMs });
    const seconds = postedOf(result, 'step').map((step) => step.seconds);
    assert.deepEqual(seconds, Array(6).fill(nowMs / 6000));
  });

  it('includes its backward pass, also before and after a checkpoint', async () => {
    const wasm = await openTestEngine('wasm');
    // A transfer is the time at which it arrives. A forward pass takes one second, and a backward pass two.
    const device = { nowMs: 0, busyUntilMs: 0 };
    const wait = (transfer: number) => void (device.nowMs = Math.max(device.nowMs, transfer));
    const overrides = {
      send: (...args: Parameters<typeof wasm.send>) => {
        const [, target] = args;
        const transfer = wasm.send(...args);
        const isLoss = target.length === 1;
        if (!isLoss) return transfer;
        device.busyUntilMs = Math.max(device.nowMs, device.busyUntilMs) + 3000;
        return device.busyUntilMs - 2000;
      },
      synchronize: () => wait(device.busyUntilMs),
      transfers: { arrived: (at: number) => at <= device.nowMs, wait, endOfExecutions: () => device.busyUntilMs },
    };
    const data = () => Array.from({ length: 6 }, () => ({ x: Float32Array.of(3, 4), y: Float32Array.of(0) }));
    const request = { parameters: {}, batchSize: 1, seed: 7, recycling: true, singleRank: true };
    const training = await buildTraining({
      ...request,
      engine: extendEngine(wasm, overrides),
      program: { ...linear, data },
    });
    const result = await trainSingleRank(training, { steps: 6, checkpointEverySteps: 3, clock: () => device.nowMs });
    assert.deepEqual(
      postedOf(result, 'step').map(({ seconds }) => seconds),
      [3, 3, 3, 3, 3, 3],
    );
  });

  it('shows a long wait for data in one step, even if the device reports the stall late', async () => {
    const wasm = await openTestEngine('wasm');
    // The device runs each pass at once, but only when the host waits for that pass or for data.
    const device = { nowMs: 0, isBusy: false, reportedSeconds: 0, unreportedSeconds: 0 };
    const overrides = {
      send: (...args: Parameters<typeof wasm.send>) => {
        device.isBusy = true;
        device.reportedSeconds += device.unreportedSeconds;
        device.unreportedSeconds = 0;
        device.nowMs += 1000;
        return wasm.send(...args);
      },
      transfers: { arrived: () => !device.isBusy, wait() {}, endOfExecutions: () => 0 },
      stalls: {
        begin() {},
        end(cause: string) {
          if (cause === 'data') Object.assign(device, { isBusy: false, unreportedSeconds: 60 });
        },
        totalSeconds: (cause: string) => (cause === 'data' ? device.reportedSeconds : 0),
      },
    };
    async function* data() {
      for (let step = 1; step <= 6; step++) {
        if (step === 4) {
          await setTimeout(5);
          device.nowMs += 60_000;
        }
        yield { x: Float32Array.of(3, 4), y: Float32Array.of(0) };
      }
    }
    const request = { parameters: {}, batchSize: 1, seed: 7, recycling: true, singleRank: true };
    const engine = extendEngine(wasm, overrides);
    const training = await buildTraining({ ...request, engine, program: { ...linear, data } });
    const result = await trainSingleRank(training, { steps: 6, checkpointEverySteps: 100, clock: () => device.nowMs });
    assert.deepEqual(
      postedOf(result, 'step').map(({ dataSeconds }) => dataSeconds),
      [0, 0, 0, 60, 0, 0],
    );
  });
});

/** The warnings from 100 steps with the given data wait and compute times. */
function warnings(waitMs: (step: number) => number, computeMs: number): string[] {
  const data = new DataStallDetector();
  return Array.from({ length: 100 }, (_, step) => {
    const dataSeconds = waitMs(step) / 1000;
    return data.record({ seconds: dataSeconds + computeMs / 1000, dataSeconds, exposedSeconds: 0 }) ?? [];
  }).flat();
}

describe('DataStallDetector', () => {
  it('warns once with the fraction of time spent waiting', () => {
    const [first = '', ...others] = warnings(() => 30, 10);
    assert.match(first, /waits 75\.0 % of the time for the program's data/);
    assert.deepEqual(others, []);
  });

  it('ignores stalls during warmup', () => {
    assert.deepEqual(
      warnings((step) => (step < 10 ? 1000 : 1), 10),
      [],
    );
  });
});
