import assert from 'node:assert/strict';
import type { RecordedStep } from '../communication/timeline/recorded-step.ts';
import type { Graph, Node } from '../graph/graph.ts';
import type { Event } from '../memory/event.ts';
import { Recordings } from './recordings.ts';

/** Two layers, each with one bucket and one kernel per pass. */
const graph = {
  nodes: [
    { role: 'forward', layer: 1 },
    { role: 'forward', layer: 2 },
    { role: 'weightGradient', layer: 2 },
    { role: 'weightGradient', layer: 1 },
  ] as Node[],
  variables: [{ layer: 1 }, { layer: 2 }],
} as unknown as Graph;

const run = (node: number): Event => ({ kind: 'run', node });
const steady: Event[] = [
  { kind: 'await', bucket: 0 },
  { kind: 'update', pass: 'update', variable: 0, first: 0, bucket: 0, offset: 0, length: 1 },
  run(0),
  { kind: 'await', bucket: 1 },
  run(1),
  run(2),
  { kind: 'submit', bucket: 1 },
  run(3),
  { kind: 'submit', bucket: 0 },
];

describe('recorded steps', () => {
  let recorded: RecordedStep[];
  let nowMs: number;
  /** On a GPU, each is a CUDA event. */
  let liveTimestamps: number;
  let recordings: Recordings;
  beforeEach(() => {
    recorded = [];
    nowMs = 1000;
    liveTimestamps = 0;
    const transferOf = (bucket: number) => ({
      started: nowMs - 2,
      ended: nowMs - 1,
      busyMs: 1,
      latest: { rank: bucket, waitedMs: 0.5 },
    });
    const onRecorded = (step: RecordedStep) => recorded.push(step);
    const clock = {
      now: () => {
        liveTimestamps += 1;
        return (nowMs += 1);
      },
      between: (from: number, to: number) => to - from,
      clear: () => void (liveTimestamps = 0),
    };
    // No step runs the third bucket.
    const options = { graph, bucketLayers: [1, 2, 1], recordedIds: [0, 1], transferOf, onRecorded, clock };
    recordings = new Recordings(options, 100);
  });

  /** Every event takes a millisecond. */
  function train(step: number, { isDrained = false, events = steady } = {}): void {
    const recorder = recordings.recorderOf(step);
    for (const event of events) recorder?.before(event);
    recorder?.pause();
    recordings.ended(step, isDrained);
  }

  it('span a backward pass and the next forward pass', () => {
    for (let step = 101; step <= 111; step++) train(step);
    assert.equal(recorded.length, 1);
    const [{ step, intervals, buckets }] = recorded as [RecordedStep];
    assert.equal(step, 110);
    assert.deepEqual(
      intervals.map(({ kind, layer, endMs, startMs }) => [kind, layer, endMs - startMs]),
      [
        ['backward', 2, 1],
        ['markReady', 2, 1],
        ['backward', 1, 1],
        ['markReady', 1, 1],
        ['between', 0, 1],
        ['wait', 1, 1],
        ['update', 1, 1],
        ['forward', 1, 1],
        ['wait', 2, 1],
        ['forward', 2, 1],
      ],
    );
    assert.deepEqual(
      buckets.map(({ readyMs, neededMs, waitedMs, latest }) => [readyMs, neededMs, waitedMs, latest?.rank]),
      [
        [3, 5, 1, 0],
        [1, 8, 1, 1],
      ],
    );
  });

  it('pair the all-gathers of the next forward pass with the reduce-scatters of a sharded step', () => {
    const collective = (bucket: number): Event[] => [
      { kind: 'submit', bucket },
      { kind: 'await', bucket, isCurrent: true },
    ];
    const events = [...collective(0), run(0), run(3), ...collective(1)];
    for (let step = 101; step <= 111; step++) train(step, { events });
    assert.deepEqual(
      recorded[0]!.buckets.map(({ readyMs, neededMs }) => [readyMs, neededMs]),
      [
        [4, 5],
        [1, 2],
      ],
    );
  });

  it('are spaced exponentially', () => {
    for (let step = 101; step <= 200; step++) train(step);
    assert.deepEqual(
      recorded.map(({ step }) => step),
      [110, 120, 140, 180],
    );
  });

  it('exclude steps that were drained, e.g. for a checkpoint', () => {
    for (let step = 101; step <= 113; step++) train(step, { isDrained: step % 5 === 0 });
    assert.deepEqual(
      recorded.map(({ step }) => step),
      [111],
    );
  });

  it('do not accumulate timestamps if every step is drained', () => {
    train(110, { isDrained: true });
    const perStep = liveTimestamps;
    assert.ok(perStep > 0, 'the all-reduces in flight still record their timestamps');
    for (let step = 111; step <= 120; step++) train(step, { isDrained: true });
    assert.equal(liveTimestamps, perStep);
  });
});
