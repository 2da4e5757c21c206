import assert from 'node:assert/strict';
import type { TrainingState } from '../checkpoint/state.ts';
import type { AllReduce } from '../communication/all-reduce.ts';
import { AllReduceError } from '../communication/all-reduce-error.ts';
import type { BucketSizes } from '../communication/schedule/buckets.ts';
import { buildTraining } from '../compile/build.ts';
import type { Engine } from '../engine/engine.ts';
import { openEngine } from '../engine/open.ts';
import { EmulatedAllReduce } from '../engine/testing/emulated-all-reduce.ts';
import { failureOf } from '../errors/classify.ts';
import mnist from '../program/builtin/mnist.ts';
import type { Batch, TrainingProgram } from '../program/define.ts';
import type { FromCompute } from '../rank/compute/messages.ts';
import { HostReducer } from './host-reducer.ts';
import { loopback } from './loopback.ts';
import type { RunRequest } from './messages.ts';
import { everything } from './testing/small-programs.ts';
import { bits, postedOf, type TrainedAlone, trainAlone } from './testing/train-alone.ts';

describe('runTraining', () => {
  let engine: Engine;
  beforeEach(async () => {
    engine = await openEngine('wasm');
  });

  const build = (
    program: TrainingProgram,
    batchSize: number,
    changes: { seed?: number; recycling?: boolean; alone?: boolean; bucketSizes?: BucketSizes } = {},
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

  it('uses exactly the bytes that the plan predicts, with and without recycling, and gets the same bits', async () => {
    const results: { peak: number; state: TrainingState }[] = [];
    for (const recycling of [true, false]) {
      const training = await build(everything, 8, { recycling });
      const result = await trainAlone(training);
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

  it('comes to the same bits with divided gradients, and on a GPU that adds them by itself, in exactly the bytes predicted', async () => {
    const whole = await trainAlone(await build(everything, 8));
    const group = new EmulatedAllReduce(1);
    const sizes: (BucketSizes & { isOnGpu: boolean })[] = [
      { isOnGpu: false, bucketBytes: 64, maxBytes: 64 },
      { isOnGpu: true, bucketBytes: 64, maxBytes: 64 },
      { isOnGpu: true, bucketBytes: 4096 },
    ];
    const near = engine;
    for (const { isOnGpu, ...bucketSizes } of sizes) {
      engine = isOnGpu ? group.attach(near, 0) : near;
      const training = await build(everything, 8, { bucketSizes });
      group.buckets = training.buckets;
      const result = await trainAlone(training);
      const [found, expected] = [result, whole].map((each) =>
        postedOf(each, 'step').map(({ loss, warning }) => [loss, warning]),
      );
      assert.deepEqual(found, expected);
      assert.equal(result.finished.measuredPeakBytes, training.plan.peak.bytes);
      assert.deepEqual(bits(result.finished.state), bits(whole.finished.state));
      assert.equal(engine.liveBytes(), 0);
    }
  });

  it('posts nothing that was read from a GPU after its exchange had failed: no step, and no snapshot', async () => {
    const group = new EmulatedAllReduce(1);
    const near = group.attach(engine, 0);
    for (const goodChecks of [4, 5]) {
      let checks = 0;
      const check = () => {
        checks += 1;
        if (checks > goodChecks) throw new AllReduceError('peerLost', 'rank 1 is gone');
      };
      engine = Object.assign(Object.create(near) as Engine, { exchange: { ...near.exchange, check } });
      const training = await build(everything, 8);
      group.buckets = training.buckets;
      const posted: FromCompute[] = [];
      const running = trainAlone(training, { post: (message) => void posted.push(message) });
      await assert.rejects(running, { name: 'AllReduceError', code: 'peerLost' });
      assert.deepEqual(
        posted.map((message) => (message.kind === 'step' ? message.step : message.kind)),
        [1, 2, 3, 4, 5].slice(0, goodChecks),
      );
    }
  });

  it('comes to the same bits without an exchange, in exactly the bytes predicted', async () => {
    const states: TrainingState[] = [];
    for (const [alone, isOnGpu] of [
      [false, false],
      [true, false],
      [true, true],
    ] as const) {
      if (isOnGpu) engine = new EmulatedAllReduce(1).attach(engine, 0);
      const training = await build(everything, 8, { alone });
      assert.equal(training.buckets.length === 0, alone);
      const { finished } = await trainAlone(training);
      assert.equal(finished.measuredPeakBytes, training.plan.peak.bytes);
      states.push(finished.state);
    }
    assert.deepEqual(states[1], states[0]);
    assert.deepEqual(states[2], states[0]);
  });

  it('names the variable of a part that is not finite', async () => {
    const training = await build(everything, 8, { bucketSizes: { bucketBytes: 64, maxBytes: 64 } });
    const exchange = loopback(training.buckets);
    const [bucket, part] = training.buckets
      .flatMap(({ id, parts }) => parts.map((each) => [id, each] as const))
      .findLast(([, { first }]) => first > 0)!;
    const poisoned: AllReduce = {
      ...exchange,
      submit: (id) => {
        exchange.submit(id);
        if (id === bucket) exchange.sum(id).fill(Number.NaN);
      },
    };
    await assert.rejects(trainAlone(training, { sums: new HostReducer(engine, poisoned) }), (error: unknown) => {
      const { class: cause, step, message } = failureOf(error, 2);
      assert.ok(message.includes(training.graph.variables[part.variable]!.name), message);
      return cause === 'nonFinite' && step === 0;
    });
  });

  it('leaves nothing on the engine', async () => {
    await trainAlone(await build(everything, 8));
    assert.equal(engine.liveBytes(), 0);
  });

  it('repeats a run bit for bit from the same seed, and not from another', async () => {
    const first = await trainAlone(await build(everything, 8));
    const second = await trainAlone(await build(everything, 8));
    const other = await trainAlone(await build(everything, 8, { seed: 8 }));
    assert.deepEqual(bits(second.finished.state), bits(first.finished.state));
    assert.notDeepEqual(bits(other.finished.state), bits(first.finished.state));
  });

  it('goes on from a snapshot as if nothing had happened, bit for bit', async () => {
    const undisturbed = await trainAlone(await build(everything, 8));
    for (const { state } of postedOf(undisturbed, 'snapshot')) {
      const resumed = await trainAlone(await build(everything, 8), { state });
      assert.deepEqual(bits(resumed.finished.state), bits(undisturbed.finished.state));
      assert.equal(postedOf(resumed, 'step')[0]?.step, state.step + 1);
    }
  });

  it('posts a snapshot every everySteps on rank 0 alone, and the last state once, when it has finished', async () => {
    const training = await build(everything, 8);
    const first = await trainAlone(training, { steps: 10 });
    assert.deepEqual(
      postedOf(first, 'snapshot').map(({ state }) => state.step),
      [5],
    );
    assert.equal(first.finished.state.step, 10);
    const second = await trainAlone(training, { steps: 10, rank: 1, worldSize: 2 });
    assert.deepEqual(postedOf(second, 'snapshot'), []);
  });

  it('gets the same bits however often it takes all sums in before it goes on', async () => {
    const often = await trainAlone(await build(everything, 8), { checkpointEverySteps: 1 });
    const never = await trainAlone(await build(everything, 8), { checkpointEverySteps: 1000 });
    assert.deepEqual(bits(often.finished.state), bits(never.finished.state));
  });

  it('stops after the step that it is asked for, drained, so that it can be resumed', async () => {
    const undisturbed = await trainAlone(await build(everything, 8));
    const training = await build(everything, 8);
    const stopped = await trainAlone(training, { stopAfter: () => 7 });
    assert.equal(stopped.finished.stopped, true);
    assert.equal(stopped.finished.state.step, 7);
    const resumed = await trainAlone(training, { state: stopped.finished.state });
    assert.deepEqual(bits(resumed.finished.state), bits(undisturbed.finished.state));
  });

  it('only evaluates when the start state is that of the last step', async () => {
    const training = await build(everything, 8);
    const done = await trainAlone(training);
    const again = await trainAlone(training, { state: done.finished.state });
    assert.deepEqual([again.posted, again.measured], [[], done.measured]);
  });

  describe('without an exchange', () => {
    it('goes on from a snapshot, and from where it was stopped, to the bits of a run with one', async () => {
      const withAllReduce = await trainAlone(await build(everything, 8));
      const training = await build(everything, 8, { alone: true });
      const undisturbed = await trainAlone(training);
      const stopped = await trainAlone(training, { stopAfter: () => 7 });
      assert.deepEqual([stopped.finished.stopped, stopped.finished.state.step], [true, 7]);
      const states = postedOf(undisturbed, 'snapshot').map(({ state }) => state);
      assert.deepEqual(
        states.map(({ step }) => step),
        [5, 10],
      );
      for (const state of [...states, stopped.finished.state]) {
        const resumed = await trainAlone(training, { state });
        assert.deepEqual(bits(resumed.finished.state), bits(withAllReduce.finished.state));
        assert.deepEqual(resumed.measured, withAllReduce.measured);
      }
    });

    it('posts the losses of a run with one, and never stood still for sums', async () => {
      const [alone, exchanging] = [
        await trainAlone(await build(everything, 8, { alone: true })),
        await trainAlone(await build(everything, 8)),
      ];
      const losses = (result: TrainedAlone) => postedOf(result, 'step').map(({ loss }) => loss);
      assert.deepEqual(losses(alone), losses(exchanging));
      assert.ok(postedOf(alone, 'step').every(({ exposedSeconds }) => exposedSeconds === 0));
    });

    it('ends in the step whose numbers are no longer finite, as a run with one', async () => {
      const explosive = { ...everything, optimizer: () => ({ kind: 'sgd', learningRate: 1e38 }) as const };
      for (const alone of [false, true]) {
        const training = await build(explosive, 8, { alone });
        await assert.rejects(trainAlone(training), (error: unknown) => {
          const { class: cause, step, message } = failureOf(error, 2);
          assert.match(message, /became NaN or infinite in step 2/);
          return cause === 'nonFinite' && step === 1;
        });
      }
    });
  });

  it('scales the sum by 1 / worldSize', async () => {
    const training = await build(everything, 8);
    const twice = loopback(training.buckets);
    const doubled: AllReduce = { ...twice, sum: (bucket) => twice.sum(bucket).map((value) => 2 * value) };
    const weights = (result: TrainedAlone) => bits(result.finished.state);
    // In the first step rank 0 of 2 gets the same samples as a rank alone.
    assert.deepEqual(
      weights(await trainAlone(training, { steps: 1, sums: new HostReducer(engine, doubled), worldSize: 2 })),
      weights(await trainAlone(training, { steps: 1 })),
    );
  });

  it('learns', async () => {
    const result = await trainAlone(await build(everything, 16), { steps: 60 });
    const losses = postedOf(result, 'step').map(({ loss }) => loss as number);
    assert.ok(mean(losses.slice(-10)) < 0.5 * mean(losses.slice(0, 10)));
    const { accuracy = 0 } = result.measured[0]?.metrics ?? {};
    assert.ok(accuracy > 0.8, `accuracy ${accuracy}`);
  });

  it('trains the built-in mnist program: the loss falls, digits that it has not seen are recognised', async () => {
    const result = await trainAlone(await build(mnist as unknown as TrainingProgram, 32), {
      steps: 50,
      checkpointEverySteps: 1000,
    });
    const losses = postedOf(result, 'step').map(({ loss }) => loss as number);
    assert.ok(mean(losses.slice(-5)) < 0.4 * mean(losses.slice(0, 5)));
    const { accuracy = 0 } = result.measured[0]?.metrics ?? {};
    assert.ok(accuracy > 0.85, `accuracy ${accuracy}`);
    assert.equal(result.finished.measuredPeakBytes, postedOf(result, 'step').at(-1)?.measuredPeakBytes);
  });

  describe('names what went wrong', () => {
    const failing = async (changes: Partial<TrainingProgram>, request: Partial<RunRequest> = {}) => {
      const trained = build({ ...everything, ...changes }, 8).then((training) => trainAlone(training, request));
      const error = await trained.then(
        () => assert.fail('it did not fail'),
        (thrown: unknown) => thrown,
      );
      return failureOf(error, 2);
    };
    const batches = (...made: Batch[]): Partial<TrainingProgram> => ({ data: () => made });
    const good = () => ({ x: new Float32Array(8 * 36).fill(0.5), y: new Int32Array(8) });

    it('a loss that is not finite, with its step', async () => {
      const failure = await failing(batches(good(), { ...good(), x: new Float32Array(8 * 36).fill(Number.NaN) }));
      assert.deepEqual([failure.class, failure.step], ['nonFinite', 1]);
      assert.match(failure.message, /loss became NaN or infinite in step 2/);
    });

    it('a sum that is not finite, with the variable and the step that it belongs to', async () => {
      const training = await build(everything, 8);
      const exchange = loopback(training.buckets);
      let submitted = 0;
      const poisoned: AllReduce = {
        ...exchange,
        submit: (bucket) => {
          exchange.submit(bucket);
          submitted += 1;
          if (submitted > training.buckets.length) exchange.sum(bucket).fill(Number.POSITIVE_INFINITY);
        },
      };
      const failure = await failing({}, { sums: new HostReducer(engine, poisoned) });
      assert.deepEqual([failure.class, failure.step], ['nonFinite', 1]);
      assert.match(failure.message, /conv2d1\/kernel.* in step 2/);
    });

    it('every tensor of a batch that does not fit', async () => {
      const failure = await failing(batches({ x: new Float32Array(5), y: new Int32Array([0, 0, 0, 0, 0, 0, 0, 3]) }));
      assert.equal(failure.class, 'program');
      assert.match(
        failure.message,
        /step 1: x has 5 numbers where shape \[8, 6, 6, 1\] needs 288; y has class 3 where the model knows 0 … 2/,
      );
    });

    it('validation classes that do not fit the predictions, where accuracy would be wrong', async () => {
      const failure = await failing({ validation: { data: () => [{ ...good(), y: new Int32Array(24) }] } });
      assert.equal(failure.class, 'program');
      assert.match(failure.message, /validation batch 1: y has 24 numbers where shape \[8\] needs 8/);
    });

    it('data that ends', async () => {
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
      assert.equal(failure.class, 'program');
      assert.match(failure.message, /data of the training program threw TypeError: no such file/);
    });
  });
});

function mean(numbers: readonly number[]): number {
  return numbers.reduce((sum, number) => sum + number, 0) / numbers.length;
}
