import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { layerOperations } from '../testing/layer-operations.ts';
import { allReduceSeconds, busBytes } from './cost.ts';
import { type LaunchInputs, planLaunches, smallChunkBytes } from './launches.ts';
import { stepLowerBound } from './lower-bound.ts';
import { planAllReduce } from './plan.ts';
import { predictUpdate } from './predict-step.ts';

const seconds = (max: number) => fc.integer({ min: 0, max: 1000 }).map((count) => (count * max) / 1000);
const inputs = fc
  .record({
    buckets: fc.array(
      fc.record({ elements: fc.nat(50e6), elementBytes: fc.constantFrom(2, 4), readySeconds: seconds(0.1) }),
      { maxLength: 12 },
    ),
    latencySeconds: seconds(1e-3),
    bytesPerSecond: fc.constantFrom(1e8, 3e9, 2e11),
    fixedChunkBytes: fc.constantFrom(undefined, 8 << 20),
  })
  .map(
    ({ buckets, latencySeconds, bytesPerSecond, fixedChunkBytes }): LaunchInputs => ({
      buckets: buckets.map((bucket, id) => ({ ...bucket, id })),
      secondsOf: (bytes) => latencySeconds + bytes / bytesPerSecond,
      fixedChunkBytes,
    }),
  );

/** Runs the launches on one stream. */
function timed(given: LaunchInputs) {
  let now = 0;
  return planLaunches(given).map((launch) => {
    const { readySeconds, elementBytes = 4 } = given.buckets[launch.bucket]!;
    const startSeconds = Math.max(now, readySeconds);
    now = startSeconds + given.secondsOf(launch.elements * elementBytes);
    return { ...launch, startSeconds, endSeconds: now };
  });
}

describe('planLaunches', () => {
  it('covers every bucket once, and cuts no more often than buckets become ready', () => {
    fc.assert(
      fc.property(inputs, (given) => {
        const launches = planLaunches(given);
        for (const { id, elements } of given.buckets) {
          const own = launches.filter(({ bucket }) => bucket === id);
          const ends = own.map((launch) => launch.first + launch.elements);
          assert.deepEqual([...own.map(({ first }) => first), elements], [0, ...ends]);
          assert.ok(own.length > 0);
        }
        if (given.fixedChunkBytes === undefined) assert.ok(launches.length <= 2 * given.buckets.length);
      }),
    );
  });

  it('follows each cut with a more urgent bucket', () => {
    fc.assert(
      fc.property(inputs, (given) => {
        const launches = planLaunches({ ...given, fixedChunkBytes: undefined });
        for (const [at, { bucket, first, elements }] of launches.entries()) {
          const isCut = first + elements < given.buckets[bucket]!.elements;
          if (isCut) assert.ok(launches[at + 1]!.bucket < bucket, JSON.stringify(launches));
        }
      }),
    );
  });

  it("sends AlexNet's eight buckets in at most 15 launches", () => {
    // These times were recorded with NCCL on an H200, between two emulated nodes with a link of 20 Gbit/s.
    const readyMs = [66, 51, 35, 23, 12, 4, 2, 1];
    const allReduceMs = [0.14, 0.14, 0.19, 0.23, 0.65, 1.72, 7.24, 29.01];
    const weights = [23_296, 307_392, 663_936, 884_992, 590_080, 37_752_832, 16_781_312, 4_097_000];
    const allReduceTimes = allReduceMs.map((ms, at) => ({ bytes: 4096 * 4 ** at, seconds: ms / 1000 }));
    const link = { alphaSeconds: 0, betaSecondsPerByte: 0, gammaSecondsPerByte: 0, overheadSeconds: 0, allReduceTimes };
    const launches = planLaunches({
      buckets: weights.map((elements, id) => ({ id, elements, readySeconds: readyMs[id]! / 1000 })),
      secondsOf: (bytes) => allReduceSeconds('nccl', bytes, { worldSize: 2, ranksPerHost: 1 }, link),
    });
    assert.ok(launches.length <= 15, `${launches.length} launches`);
    assert.deepEqual(
      launches.map(({ bucket }) => bucket).filter((bucket) => bucket < 5),
      [4, 3, 2, 1, 0],
    );
  });

  it('lets a bucket wait for at most one small chunk of the buckets that are needed later', () => {
    fc.assert(
      fc.property(inputs, (given) => {
        const launches = timed(given);
        // A cut is aligned to 4 KiB.
        const chunkSeconds = given.secondsOf(given.fixedChunkBytes ?? smallChunkBytes(given.secondsOf) + 4096);
        for (const { id, readySeconds } of given.buckets) {
          const { endSeconds: doneSeconds } = launches.findLast(({ bucket }) => bucket === id)!;
          const waits = launches
            .filter(({ bucket }) => bucket > id)
            .map(
              ({ startSeconds, endSeconds }) =>
                Math.min(endSeconds, doneSeconds) - Math.max(startSeconds, readySeconds),
            )
            .filter((overlap) => overlap > 1e-12);
          assert.ok(waits.length <= 1 && (waits[0] ?? 0) <= chunkSeconds + 1e-12, `${id} waits ${waits.join()} s`);
        }
      }),
    );
  });

  it('cuts fixed chunks at the same places whatever was measured', () => {
    fc.assert(
      fc.property(inputs, inputs, (given, { secondsOf }) => {
        const buckets = given.buckets.map((bucket) => ({ ...bucket, readySeconds: 0.1 - bucket.readySeconds }));
        const rangesOf = (one: LaunchInputs) =>
          new Set(planLaunches({ ...one, fixedChunkBytes: 8 << 20 }).map((launch) => JSON.stringify(launch)));
        assert.deepEqual(rangesOf(given), rangesOf({ buckets, secondsOf }));
      }),
    );
  });
});

describe('the predicted step of GPUs', () => {
  const layers = fc.array(
    fc.record({ forwardSeconds: seconds(0.01), backwardSeconds: seconds(0.02), elements: fc.nat(30e6) }),
    { minLength: 1, maxLength: 8 },
  );
  const allReduceTimes = [
    { bytes: 0, seconds: 0 },
    { bytes: 1e9, seconds: 0.2 },
  ];
  const constants = {
    alphaSeconds: 0,
    betaSecondsPerByte: 0,
    gammaSecondsPerByte: 0,
    overheadSeconds: 0,
    allReduceTimes,
  };
  const predict = (
    all: readonly { forwardSeconds: number; backwardSeconds: number; elements: number }[],
    awaitsAll = false,
  ) => {
    const buckets = all.map(({ elements }, id) => ({ id, layer: id + 1, elements, parts: [] }));
    const plan = planAllReduce({
      buckets,
      awaitsAll,
      worldSize: 4,
      constants,
      order: 'Priority',
      algorithm: 'Auto',
      device: 'gpu',
    });
    const chain = all.map((layer) => ({ ...layer, gradientBytes: 0 }));
    return predictUpdate(layerOperations(chain, plan), plan, constants).seconds;
  };

  it('attains the lower bound on a link without latency', () => {
    fc.assert(
      fc.property(layers, (all) => {
        const bound = stepLowerBound(all.map((layer) => ({ ...layer, linkSeconds: (0.2 * 4 * layer.elements) / 1e9 })));
        assert.ok(Math.abs(predict(all) - bound) < 2e-5, `${predict(all)} s, bound ${bound} s`);
      }),
    );
  });

  it('does not overlap the forward pass if the update needs all gradients', () => {
    const all = [0, 1.25e9].map((elements) => ({ forwardSeconds: 0.25, backwardSeconds: 0.5, elements }));
    assert.deepEqual(
      [predict(all), predict(all, true)].map((time) => time.toFixed(3)),
      ['1.750', '2.000'],
    );
  });

  it('is within 10 % of the published times of NCCL on 64 H200 with InfiniBand', () => {
    // Bus bandwidths from the NCCL example of Nebius's Soperator.
    const link = { alphaSeconds: 10e-6, betaSecondsPerByte: 1 / 50e9, localBetaSecondsPerByte: 1 / 370e9 };
    const cluster = { ...link, gammaSecondsPerByte: 0, overheadSeconds: 4e-6 };
    for (const [bytes, published] of [
      [2 ** 29, 303e9],
      [2 ** 33, 379e9],
    ] as const) {
      const predicted =
        busBytes(bytes, 64) / allReduceSeconds('nccl', bytes, { worldSize: 64, ranksPerHost: 8 }, cluster);
      assert.ok(Math.abs(predicted / published - 1) < 0.1, `${predicted} B/s`);
    }
  });
});
