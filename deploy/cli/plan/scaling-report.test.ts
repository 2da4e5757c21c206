import assert from 'node:assert/strict';
import { planBuckets } from '@hayate/worker/communication/schedule/buckets.ts';
import { predictWorld } from '@hayate/worker/communication/schedule/predict-world.ts';
import { layerOperations } from '@hayate/worker/communication/testing/layer-operations.ts';
import type { Scaling } from '@hayate/worker/inspect/prediction.ts';
import { scalingEvents, scalingLines } from './scaling-report.ts';

const mib = 2 ** 20;

/** Two layers of 1 and 8 MiB that compute for 1 s, over a link of 8 MiB/s without latency. */
function scaling(worlds: number[], more: Partial<Scaling> = {}): Scaling {
  const layers = [
    { forwardSeconds: 0.25, backwardSeconds: 0.25, gradientBytes: mib },
    { forwardSeconds: 0.25, backwardSeconds: 0.25, gradientBytes: 8 * mib },
  ];
  const variables = layers.map(({ gradientBytes }, index) => ({
    index,
    layer: index + 1,
    elements: gradientBytes / 4,
  }));
  const buckets = planBuckets(variables, { bucketBytes: 4 * mib });
  const betaSecondsPerByte = 1 / (8 * mib);
  const constants = { alphaSeconds: 0, overheadSeconds: 0, gammaSecondsPerByte: 0, betaSecondsPerByte };
  const training = {
    layers,
    buckets,
    constants,
    order: 'Priority',
    algorithm: 'TwoShot',
    computeThreadBytes: 0,
  } as const;
  const operations = layerOperations(layers, training, more.gradientAccumulationSteps);
  return {
    options: { worldSizes: worlds, bitsPerSecond: 8 / betaSecondsPerByte, latencySeconds: 0, stepSeconds: undefined },
    computeSeconds: 1,
    gradientBytes: 9 * mib,
    gradientAccumulationSteps: 1,
    layerOf: [1, 2],
    worlds: worlds.map((worldSize) => ({
      ...predictWorld(operations, { ...training, worldSize }, { bfloat16: false }),
      sharding: 'None',
      fits: true,
    })),
    ...more,
  };
}

describe('scalingLines', () => {
  it('has one row per world size', () => {
    const lines = scalingLines(scaling([1, 2]), 32, 'worker');
    assert.match(lines.join('\n'), /Each worker computes 32 samples in 1\.00 s,\n {2}measured on this machine/);
    const rows = lines.filter((line) => /^ +\d/.test(line)).map((line) => line.trim().split(/ {2,}/));
    assert.deepEqual(rows, [
      ['1', '1.00 s', '0 s', '1.00 s', '1.00', '32'],
      // The all-reduce of 9 MiB takes 1.125 s, between the last layer's backward and forward passes of 0.25 s each.
      ['2', '1.63 s', '625 ms', '1.63 s', '1.00', '39'],
    ]);
  });

  it('says which sizes do not fit or gain nothing, and what would help', () => {
    const { worlds, ...rest } = scaling([1, 2, 4]);
    const [one, two, four] = [worlds[0]!, worlds[1]!, worlds[2]!];
    const changed = [{ ...one, fits: false }, two, { ...four, seconds: 4, sharding: 'Hybrid' as const }];
    assert.match(
      scalingLines({ ...rest, worlds: changed }, 32, 'worker').join('\n'),
      / 32 +Hybrid\n[^]*With 1 worker, no plan fits .*\n +4 workers train no faster than 2\.\n\n +With 4 workers:\n +The job waits/,
    );
  });

  it('shows the all-reduce schedule and algorithms for a single world size', () => {
    const text = scalingLines(scaling([2]), 32, 'worker').join('\n');
    assert.match(text, /layer 2 +8\.00 MiB +250 ms +250 ms to 1\.38 s +\d+ ms +two-shot: communication\.algorithm/);
    assert.match(text, /A step would take .* in FIFO order,\n.*without overlap of compute/);
  });

  it('includes steps without an all-reduce under gradient accumulation', () => {
    const lines = scalingLines(scaling([2], { gradientAccumulationSteps: 4 }), 32, 'rank');
    assert.match(lines.join('\n'), /Times refer to an update of 4 steps[^]*Ranks of one worker share its link/);
    // 2 ranks run 4 steps: one with an all-reduce (1.625 s) and three without (1 s each).
    assert.match(lines.find((line) => /^ +2 /.test(line)) ?? '', / 55$/);
  });
});

describe('scalingEvents', () => {
  it('reports seconds and bytes', () => {
    const [world] = scalingEvents(scaling([2])) as [Record<string, unknown>];
    assert.deepEqual([world['worldSize'], world['seconds'], world['ratio']], [2, 1.625, 1]);
    assert.equal(Array.isArray(world['buckets']) && world['buckets'].length, 2);
  });
});
