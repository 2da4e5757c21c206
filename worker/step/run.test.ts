import assert from 'node:assert/strict';
import mnist from '../builtin/mnist.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import type { AllReduce } from '../communication/all-reduce.ts';
import type { BucketSizes } from '../communication/schedule/buckets.ts';
import { buildTraining } from '../compile/build.ts';
import type { Engine } from '../engine/engine.ts';
import { openEngine } from '../engine/open.ts';
import { failureOf } from '../program/classify.ts';
import type { Batch, TrainingProgram } from '../program/define.ts';
import { HostReducer, loopback } from './gradient-reducer.ts';
import type { RunRequest } from './messages.ts';
import { everything } from './testing/small-programs.ts';
import { bits, postedOf, type SingleRankResult, trainSingleRank } from './testing/train-single-rank.ts';

describe('runTraining', () => {
  let engine: Engine;
  beforeEach(async () => {
    engine = await openEngine('wasm');
  });

  const build = (
    program: TrainingProgram,
    batchSize: number,
    changes: { seed?: number; recycling?: boolean; singleRank?: boolean; bucketSizes?: BucketSizes } = {},
  ) =>
    buildTraining({
      program,
      parameters: { learningRate: 0.01 },
      batchSize,
      seed: 7,
      recycling: true,
      engine,
      ...changes,
    });

  it('uses exactly the predicted bytes and is bitwise identical with and without recycling', async () => {
    const results: { peak: number; state: TrainingState }[] = [];
    for (const recycling of [true, false]) {
      const training = await build(everything, 8, { recycling });
      const result = await trainSingleRank(training);
      assert.deepEqual(
        postedOf(result, 'step').flatMap(({ warning }) => warning ?? []),
        [],
      );
      assert.equal(result.finished.measuredPeakBytes, training.plan.peak.bytes);
      results.push({ peak: training.plan.peak.bytes, state: result.finished.state });
    }
    assert.ok(results[0]!.peak < results[1]!.peak);
    assert.deepEqual(bits(results[0]!.state), bits(results[1]!.state));
  });

  it('is bitwise identical with split gradients, in exactly the predicted bytes', async () => {
    const whole = await trainSingleRank(await build(everything, 8));
    for (const bucketSizes of [{ bucketBytes: 64, maxBytes: 64 }, { bucketBytes: 4096 }]) {
      const training = await build(everything, 8, { bucketSizes });
      const result = await trainSingleRank(training);
      const [found, expected] = [result, whole].map((each) =>
        postedOf(each, 'step').map(({ loss, warning }) => [loss, warning]),
      );
      assert.deepEqual(found, expected);
      assert.equal(result.finished.measuredPeakBytes, training.plan.peak.bytes);
      assert.deepEqual(bits(result.finished.state), bits(whole.finished.state));
      assert.equal(engine.liveBytes(), 0);
    }
  });

  it('is bitwise identical without an all-reduce, in exactly the predicted bytes', async () => {
    const states: TrainingState[] = [];
    for (const singleRank of [false, true]) {
      const training = await build(everything, 8, { singleRank });
      assert.equal(training.buckets.length === 0, singleRank);
      const { finished } = await trainSingleRank(training);
      assert.equal(finished.measuredPeakBytes, training.plan.peak.bytes);
      states.push(finished.state);
    }
    assert.deepEqual(states[1], states[0]);
  });

  it('names the variable if a part of its gradient is not finite', async () => {
    const training = await build(everything, 8, { bucketSizes: { bucketBytes: 64, maxBytes: 64 } });
    const inner = loopback(training.buckets);
    const [bucket, part] = training.buckets
      .flatMap(({ id, parts }) => parts.map((each) => [id, each] as const))
      .findLast(([, { first }]) => first > 0)!;
    const poisoned: AllReduce = {
      ...inner,
      submit: (id) => {
        inner.submit(id);
        if (id === bucket) inner.reduced(id).fill(Number.NaN);
      },
    };
    await assert.rejects(
      trainSingleRank(training, { reducer: new HostReducer(engine, poisoned) }),
      (error: unknown) => {
        const { class: cause, step, message } = failureOf(error, 2);
        assert.ok(message.includes(training.graph.variables[part.variable]!.name), message);
        return cause === 'nonFinite' && step === 0;
      },
    );
  });

  it('frees all engine memory', async () => {
    await trainSingleRank(await build(everything, 8));
    assert.equal(engine.liveBytes(), 0);
  });

  it('is bitwise reproducible for the same seed and differs for another', async () => {
    const first = await trainSingleRank(await build(everything, 8));
    const second = await trainSingleRank(await build(everything, 8));
    const other = await trainSingleRank(await build(everything, 8, { seed: 8 }));
    assert.deepEqual(bits(second.finished.state), bits(first.finished.state));
    assert.notDeepEqual(bits(other.finished.state), bits(first.finished.state));
  });

  it('resumes from a checkpoint with bitwise identical results', async () => {
    const undisturbed = await trainSingleRank(await build(everything, 8));
    for (const { state } of postedOf(undisturbed, 'checkpoint')) {
      const resumed = await trainSingleRank(await build(everything, 8), { state });
      assert.deepEqual(bits(resumed.finished.state), bits(undisturbed.finished.state));
      assert.equal(postedOf(resumed, 'step')[0]?.step, state.step + 1);
    }
  });

  it('posts periodic checkpoints only on rank 0, and returns the final state instead of posting it', async () => {
    const training = await build(everything, 8);
    const first = await trainSingleRank(training, { steps: 10 });
    assert.deepEqual(
      postedOf(first, 'checkpoint').map(({ state }) => state.step),
      [5],
    );
    assert.equal(first.finished.state.step, 10);
    const second = await trainSingleRank(training, { steps: 10, rank: 1, worldSize: 2 });
    assert.deepEqual(postedOf(second, 'checkpoint'), []);
  });

  it('is bitwise identical regardless of how often the pipeline is drained', async () => {
    const often = await trainSingleRank(await build(everything, 8), { checkpointEverySteps: 1 });
    const never = await trainSingleRank(await build(everything, 8), { checkpointEverySteps: 1000 });
    assert.deepEqual(bits(often.finished.state), bits(never.finished.state));
  });

  it('drains and stops at the requested step, so that it can be resumed', async () => {
    const undisturbed = await trainSingleRank(await build(everything, 8));
    const training = await build(everything, 8);
    const stopped = await trainSingleRank(training, { stopAfter: () => 7 });
    assert.equal(stopped.finished.stopped, true);
    assert.equal(stopped.finished.state.step, 7);
    const resumed = await trainSingleRank(training, { state: stopped.finished.state });
    assert.deepEqual(bits(resumed.finished.state), bits(undisturbed.finished.state));
  });

  it('only validates if it starts from the final state', async () => {
    const training = await build(everything, 8);
    const done = await trainSingleRank(training);
    const again = await trainSingleRank(training, { state: done.finished.state });
    assert.deepEqual([again.posted.filter(({ kind }) => kind !== 'phase'), again.measured], [[], done.measured]);
  });

  describe('without an all-reduce', () => {
    it('resumes from a checkpoint or a stop, bitwise identical to a run with an all-reduce', async () => {
      const withAllReduce = await trainSingleRank(await build(everything, 8));
      const training = await build(everything, 8, { singleRank: true });
      const undisturbed = await trainSingleRank(training);
      const stopped = await trainSingleRank(training, { stopAfter: () => 7 });
      assert.deepEqual([stopped.finished.stopped, stopped.finished.state.step], [true, 7]);
      const states = postedOf(undisturbed, 'checkpoint').map(({ state }) => state);
      assert.deepEqual(
        states.map(({ step }) => step),
        [5, 10],
      );
      for (const state of [...states, stopped.finished.state]) {
        const resumed = await trainSingleRank(training, { state });
        assert.deepEqual(bits(resumed.finished.state), bits(withAllReduce.finished.state));
        assert.deepEqual(resumed.measured, withAllReduce.measured);
      }
    });

    it('posts the same losses and has no exposed communication', async () => {
      const [singleRank, exchanging] = [
        await trainSingleRank(await build(everything, 8, { singleRank: true })),
        await trainSingleRank(await build(everything, 8)),
      ];
      const losses = (result: SingleRankResult) => postedOf(result, 'step').map(({ loss }) => loss);
      assert.deepEqual(losses(singleRank), losses(exchanging));
      assert.ok(postedOf(singleRank, 'step').every(({ exposedSeconds }) => exposedSeconds === 0));
    });

    it('fails on non-finite values at the same step', async () => {
      const explosive = { ...everything, optimizer: () => ({ kind: 'sgd', learningRate: 1e38 }) as const };
      for (const singleRank of [false, true]) {
        const training = await build(explosive, 8, { singleRank });
        await assert.rejects(trainSingleRank(training), (error: unknown) => {
          const { class: cause, step, message } = failureOf(error, 2);
          assert.match(message, /became NaN or infinite in step 2/);
          return cause === 'nonFinite' && step === 1;
        });
      }
    });
  });

  it('scales the reduced gradient by 1 / worldSize', async () => {
    const training = await build(everything, 8);
    const twice = loopback(training.buckets);
    const doubled: AllReduce = { ...twice, reduced: (bucket) => twice.reduced(bucket).map((value) => 2 * value) };
    const weights = (result: SingleRankResult) => bits(result.finished.state);
    // In the first step, rank 0 of 2 gets the same samples as a single rank.
    assert.deepEqual(
      weights(await trainSingleRank(training, { steps: 1, reducer: new HostReducer(engine, doubled), worldSize: 2 })),
      weights(await trainSingleRank(training, { steps: 1 })),
    );
  });

  it('learns', async () => {
    const result = await trainSingleRank(await build(everything, 16), { steps: 60 });
    const losses = postedOf(result, 'step').map(({ loss }) => loss as number);
    assert.ok(mean(losses.slice(-10)) < 0.5 * mean(losses.slice(0, 10)));
    const { accuracy = 0 } = result.measured[0]?.metrics ?? {};
    assert.ok(accuracy > 0.8, `accuracy ${accuracy}`);
  });

  it('trains the built-in mnist program to a low loss and high validation accuracy', async () => {
    const result = await trainSingleRank(await build(mnist as unknown as TrainingProgram, 32), {
      steps: 50,
      checkpointEverySteps: 1000,
    });
    const losses = postedOf(result, 'step').map(({ loss }) => loss as number);
    assert.ok(mean(losses.slice(-5)) < 0.4 * mean(losses.slice(0, 5)));
    const { accuracy = 0 } = result.measured[0]?.metrics ?? {};
    assert.ok(accuracy > 0.85, `accuracy ${accuracy}`);
    assert.equal(result.finished.measuredPeakBytes, postedOf(result, 'step').at(-1)?.measuredPeakBytes);
  });

  describe('reports', () => {
    const failing = async (changes: Partial<TrainingProgram>, request: Partial<RunRequest> = {}) => {
      const trained = build({ ...everything, ...changes }, 8).then((training) => trainSingleRank(training, request));
      const error = await trained.then(
        () => assert.fail('it did not fail'),
        (thrown: unknown) => thrown,
      );
      return failureOf(error, 2);
    };
    const batches = (...made: Batch[]): Partial<TrainingProgram> => ({ data: () => made });
    const good = () => ({ x: new Float32Array(8 * 36).fill(0.5), y: new Int32Array(8) });

    it('a non-finite loss, with its step', async () => {
      const failure = await failing(batches(good(), { ...good(), x: new Float32Array(8 * 36).fill(Number.NaN) }));
      assert.deepEqual([failure.class, failure.step], ['nonFinite', 1]);
      assert.match(failure.message, /loss became NaN or infinite in step 2/);
    });

    it('a non-finite reduced gradient, with its variable and step', async () => {
      const training = await build(everything, 8);
      const inner = loopback(training.buckets);
      let submitted = 0;
      const poisoned: AllReduce = {
        ...inner,
        submit: (bucket) => {
          inner.submit(bucket);
          submitted += 1;
          if (submitted > training.buckets.length) inner.reduced(bucket).fill(Number.POSITIVE_INFINITY);
        },
      };
      const failure = await failing({}, { reducer: new HostReducer(engine, poisoned) });
      assert.deepEqual([failure.class, failure.step], ['nonFinite', 1]);
      assert.match(failure.message, /conv2d1\/kernel.* in step 2/);
    });

    it('every invalid tensor of a batch', async () => {
      const failure = await failing(batches({ x: new Float32Array(5), y: new Int32Array([0, 0, 0, 0, 0, 0, 0, 3]) }));
      assert.equal(failure.class, 'program');
      assert.match(
        failure.message,
        /step 1: x has 5 values, but shape \[8, 6, 6, 1\] needs 288; y has class 3, but the model's classes are 0 … 2/,
      );
    });

    it('validation labels that do not match the predictions', async () => {
      const failure = await failing({ validation: { data: () => [{ ...good(), y: new Int32Array(24) }] } });
      assert.equal(failure.class, 'program');
      assert.match(failure.message, /validation batch 1: y has 24 values, but shape \[8\] needs 8/);
    });

    it('data that ends early', async () => {
      const failure = await failing(batches(good(), good()));
      assert.equal(failure.class, 'program');
      assert.match(failure.message, /ended before step 3/);
    });

    it('data that throws, with the line', async () => {
      const failure = await failing({
        data: () => {
          throw new TypeError('no such file');
        },
      });
      assert.equal(failure.class, 'dataFailed');
      assert.match(failure.message, /data of the training program threw TypeError: no such file/);
    });
  });
});

function mean(numbers: readonly number[]): number {
  return numbers.reduce((sum, number) => sum + number, 0) / numbers.length;
}
