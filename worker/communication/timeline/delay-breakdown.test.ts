import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { allReduceSeconds } from '../schedule/cost.ts';
import { planAllReduce } from '../schedule/plan.ts';
import { type Layer, predictUpdate } from '../schedule/predict-step.ts';
import { layerOperations } from '../testing/layer-operations.ts';
import type { LinkConstants } from '../types.ts';
import { delayBreakdown } from './delay-breakdown.ts';
import type { Interval, RecordedStep, Timeline } from './recorded-step.ts';

/** A slow link, so that large buckets are split into small slices. */
const constants: LinkConstants = {
  alphaSeconds: 1e-4,
  betaSecondsPerByte: 1e-8,
  gammaSecondsPerByte: 1e-10,
  overheadSeconds: 1e-5,
};

const layer = fc.record({
  forwardSeconds: fc.double({ min: 1e-4, max: 0.02, noNaN: true }),
  backwardSeconds: fc.double({ min: 1e-4, max: 0.04, noNaN: true }),
  /** Too large for the compute thread to reduce itself. */
  elements: fc.integer({ min: 100_000, max: 4_000_000 }),
});

/** Synthesizes a recording that matches the prediction exactly, with one bucket per layer. */
function recordingOf(layers: readonly (Layer & { elements: number })[]) {
  const buckets = layers.map(({ elements }, at) => {
    return { layer: at + 1, elements, collective: 'two-shot' as const, reason: '' };
  });
  const named = layers.map(({ elements }, at) => ({ name: `dense${at + 1}`, gradientBytes: 4 * elements }));
  const timeline: Timeline = {
    rank: 0,
    worldSize: 4,
    ranksPerHost: 1,
    order: 'Priority',
    chunkBytes: 1 << 19,
    constants,
    layers: named,
    buckets,
    steps: [],
  };
  const bucketsOfPlan = buckets.map((bucket, id) => ({ ...bucket, id, parts: [] }));
  const plan = planAllReduce({
    buckets: bucketsOfPlan,
    worldSize: 4,
    constants,
    order: 'Priority',
    algorithm: 'TwoShot',
  });
  const predicted = predictUpdate(layerOperations(layers, plan), plan, constants);
  const intervals: Interval[] = [];
  const go = (kind: Interval['kind'], of: number, seconds: number) => {
    const startMs = intervals.at(-1)?.endMs ?? 0;
    intervals.push({ kind, layer: of, startMs, endMs: startMs + 1000 * seconds });
    return startMs;
  };
  for (const [at, { backwardSeconds }] of [...layers.entries()].toReversed()) go('backward', at + 1, backwardSeconds);
  const transfers: RecordedStep['buckets'] = [];
  for (const [at, { forwardSeconds }] of layers.entries()) {
    const sent = predicted.buckets.find(({ bucket }) => bucket.id === at)!;
    const neededMs = go('wait', at + 1, sent.waitedSeconds);
    go('forward', at + 1, forwardSeconds);
    transfers[at] = {
      readyMs: 1000 * sent.readySeconds,
      startMs: 1000 * sent.startSeconds,
      endMs: 1000 * sent.endSeconds,
      busyMs: 1000 * allReduceSeconds('two-shot', 4 * buckets[at]!.elements, plan, constants),
      neededMs,
      waitedMs: 1000 * sent.waitedSeconds,
    };
  }
  return { timeline, step: { step: 10, intervals, buckets: transfers } };
}

const recordings = fc
  .array(layer, { minLength: 1, maxLength: 12 })
  .map((layers) => recordingOf(layers.map((one) => ({ ...one, gradientBytes: 4 * one.elements }))));

const isNear = (a: number, b: number) => assert.ok(Math.abs(a - b) < 1e-6, `${a} is not ${b}`);

describe('a recorded step', () => {
  it('has delay causes that sum to its excess over the lower bound', () => {
    fc.assert(
      fc.property(recordings, fc.double({ min: 0.5, max: 3, noNaN: true }), ({ timeline, step }, factor) => {
        // Makes the step slower or faster than predicted.
        const intervals = step.intervals.map((one, at) => {
          return at === step.intervals.length - 1
            ? { ...one, endMs: one.startMs + factor * (one.endMs - one.startMs) }
            : one;
        });
        const { seconds, lowerBoundSeconds, causes } = delayBreakdown(timeline, { ...step, intervals });
        const sum = Object.values(causes).reduce((total, part) => total + part, 0);
        isNear(sum, seconds - lowerBoundSeconds);
      }),
    );
  });

  it('attributes a late peer to `straggler`', () => {
    const { timeline, step } = recordingOf([
      { forwardSeconds: 0.01, backwardSeconds: 0.02, gradientBytes: 400_000, elements: 100_000 },
    ]);
    const onTime = delayBreakdown(timeline, step).causes;
    const [wait, forward] = step.intervals.slice(-2) as [Interval, Interval];
    const lateMs = 30;
    wait.endMs += lateMs;
    forward.startMs += lateMs;
    forward.endMs += lateMs;
    const bucket = step.buckets[0]!;
    bucket.waitedMs += lateMs;
    bucket.busyMs += lateMs;
    bucket.endMs += lateMs;
    bucket.latest = { rank: 3, waitedMs: bucket.busyMs };
    const { causes } = delayBreakdown(timeline, step);
    assert.ok(Math.abs(causes.straggler - lateMs / 1000) < 0.002, `${causes.straggler}`);
    isNear(causes.other, onTime.other);
  });

  it("attributes a wait for the other ranks' token counts to `straggler`, and not to the lower bound", () => {
    const { timeline, step } = recordingOf([
      { forwardSeconds: 0.01, backwardSeconds: 0.02, gradientBytes: 400_000, elements: 100_000 },
    ]);
    const onTime = delayBreakdown(timeline, step);
    const [backward, ...next] = step.intervals as [Interval, ...Interval[]];
    const counts: Interval = { kind: 'wait', layer: 0, startMs: backward.endMs, endMs: backward.endMs + 300 };
    const later = next.map((one) => ({ ...one, startMs: one.startMs + 300, endMs: one.endMs + 300 }));
    const late = delayBreakdown(timeline, { ...step, intervals: [backward, counts, ...later] });
    isNear(late.lowerBoundSeconds, onTime.lowerBoundSeconds);
    isNear(late.causes.straggler, onTime.causes.straggler + 0.3);
  });

  it('attributes unusually slow sends to `other`', () => {
    const { timeline, step } = recordingOf([
      { forwardSeconds: 0.01, backwardSeconds: 0.02, gradientBytes: 400_000, elements: 100_000 },
    ]);
    const onTime = delayBreakdown(timeline, step).causes;
    const sentIn = (ms: number): RecordedStep => {
      const [backward, ...next] = step.intervals as [Interval, ...Interval[]];
      const later = next.map((one) => ({ ...one, startMs: one.startMs + ms, endMs: one.endMs + ms }));
      const sending: Interval = { kind: 'markReady', layer: 1, startMs: backward.endMs, endMs: backward.endMs + ms };
      return { ...step, intervals: [backward, sending, ...later] };
    };
    const { causes } = delayBreakdown({ ...timeline, steps: [sentIn(1)] }, sentIn(6));
    isNear(causes.copies, 0.001);
    isNear(causes.other, onTime.other + 0.005);
  });

  it('never attributes waits on small buckets to `slowLink`', () => {
    const layer = { forwardSeconds: 0.01, backwardSeconds: 0.02, gradientBytes: 4000, elements: 1000 };
    const { timeline, step } = recordingOf([layer]);
    timeline.buckets[0]!.collective = 'one-shot';
    const [wait, forward] = step.intervals.slice(-2) as [Interval, Interval];
    wait.endMs += 5;
    forward.startMs += 5;
    forward.endMs += 5;
    Object.assign(step.buckets[0]!, { waitedMs: step.buckets[0]!.waitedMs + 5, busyMs: 30 });
    const { causes } = delayBreakdown(timeline, step);
    assert.ok(Math.abs(causes.straggler - 0.005) < 0.001, `${causes.straggler}`);
    assert.equal(causes.slowLink, 0);
  });
});
