import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { type LayerTimes, stepLowerBound } from './lower-bound.ts';

const layer = (max: number): fc.Arbitrary<LayerTimes> =>
  fc.record({
    forwardSeconds: fc.integer({ min: 0, max }),
    backwardSeconds: fc.integer({ min: 0, max }),
    linkSeconds: fc.integer({ min: 0, max }),
  });

describe('stepLowerBound', () => {
  it('equals the best schedule found by exhaustive search', () => {
    fc.assert(
      fc.property(fc.array(layer(3), { minLength: 1, maxLength: 3 }), (layers) => {
        assert.equal(stepLowerBound(layers), bestOfAll(layers));
      }),
      { numRuns: 300 },
    );
  });

  it('matches known values for AlexNet, whose last layers have the most parameters and the least compute', () => {
    // Caffe forward and backward ms on a Titan X (soumith/convnet-benchmarks), and parameters in thousands.
    const layers = [
      [6.39, 19.14, 23.296],
      [12.8, 25.68, 307.392],
      [5.78, 11.23, 663.936],
      [7.42, 13.81, 884.992],
      [5.33, 10.17, 590.08],
      [3.02, 3.82, 37752.832],
      [1.0, 1.69, 16781.312],
      [0.55, 0.6, 4097],
    ] as const;
    const computing = layers.reduce((sum, [forward, backward]) => sum + forward + backward, 0);
    const shortest = (allReduceShare: number) =>
      stepLowerBound(
        layers.map(([forwardSeconds, backwardSeconds, parameters]) => {
          return { forwardSeconds, backwardSeconds, linkSeconds: (allReduceShare * computing * parameters) / 61100.84 };
        }),
      ) / computing;
    assert.deepEqual(
      [0.5, 1, 2, 4].map((share) => shortest(share).toFixed(3)),
      ['1.000', '1.009', '2.009', '4.009'],
    );
  });

  it('never hides the all-reduce of the first layer', () => {
    const layers = [
      { forwardSeconds: 1, backwardSeconds: 2, linkSeconds: 0.5 },
      { forwardSeconds: 1, backwardSeconds: 2, linkSeconds: 2 },
    ];
    assert.equal(stepLowerBound(layers), 6.5);
  });

  it('equals the compute time without communication', () => {
    assert.equal(stepLowerBound([{ forwardSeconds: 1, backwardSeconds: 2, linkSeconds: 0 }]), 3);
  });
});

/** Exhaustive search: in each second, the link either sends any ready layer or idles. */
function bestOfAll(layers: readonly LayerTimes[]): number {
  const readyAt = layers.map((_, i) => layers.slice(i).reduce((sum, { backwardSeconds }) => sum + backwardSeconds, 0));
  const backward = readyAt[0] as number;
  let best = Infinity;
  const seen = new Set<string>();
  const carry = (now: number, left: readonly number[], doneAt: readonly number[]): void => {
    const state = `${now} ${left.join()} ${doneAt.join()}`;
    if (seen.has(state)) return;
    seen.add(state);
    if (left.every((seconds) => seconds === 0)) {
      const end = layers.reduce((at, layer, i) => Math.max(at, doneAt[i] as number) + layer.forwardSeconds, backward);
      best = Math.min(best, end);
      return;
    }
    // No new gradient becomes ready after the backward pass, so idling then cannot help.
    if (now < backward) carry(now + 1, left, doneAt);
    for (const [i, seconds] of left.entries()) {
      if (seconds === 0 || now < (readyAt[i] as number)) continue;
      carry(now + 1, left.with(i, seconds - 1), doneAt.with(i, now + 1));
    }
  };
  const times = layers.map(({ linkSeconds }) => linkSeconds);
  carry(
    0,
    times,
    times.map(() => 0),
  );
  return best;
}
