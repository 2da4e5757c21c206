import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { encodeCheckpoint } from '@hayate/worker/checkpoint/format.ts';
import { digestState } from '@hayate/worker/checkpoint/testing/digest-state.ts';
import type { Timeline } from '@hayate/worker/communication/timeline/recorded-step.ts';
import type { Terminal } from '../output.ts';
import { explain } from './explain.ts';

/** Two layers of 4 MB each. Layer 2's gradients are ready first; rank 3 is a straggler for layer 1. */
const timeline: Timeline = {
  rank: 0,
  worldSize: 4,
  ranksPerHost: 1,
  order: 'Priority',
  chunkBytes: 524_288,
  constants: { alphaSeconds: 0, betaSecondsPerByte: 1e-9, gammaSecondsPerByte: 0, overheadSeconds: 0 },
  layers: [
    { name: 'conv2d1', gradientBytes: 4e6 },
    { name: 'dense1', gradientBytes: 4e6 },
  ],
  buckets: [
    { layer: 1, elements: 1e6, collective: 'two-shot', reason: 'it is large' },
    { layer: 2, elements: 1e6, collective: 'two-shot', reason: 'it is large' },
  ],
  steps: [
    {
      step: 10,
      intervals: [
        { kind: 'backward', layer: 2, startMs: 0, endMs: 10 },
        { kind: 'backward', layer: 1, startMs: 10, endMs: 12 },
        { kind: 'wait', layer: 1, startMs: 12, endMs: 42 },
        { kind: 'forward', layer: 1, startMs: 42, endMs: 50 },
        { kind: 'forward', layer: 2, startMs: 50, endMs: 60 },
      ],
      buckets: [
        {
          readyMs: 12,
          startMs: 16,
          endMs: 42,
          busyMs: 26,
          neededMs: 12,
          waitedMs: 30,
          latest: { rank: 3, waitedMs: 22 },
        },
        { readyMs: 10, startMs: 10, endMs: 16, busyMs: 6, neededMs: 50, waitedMs: 0 },
      ],
    },
  ],
};

const { signal } = new AbortController();

describe('hayate explain', () => {
  let root: string;
  let checkpoint: string;
  const written: string[] = [];
  const terminal = { write: (text: string) => written.push(text) } as unknown as Terminal;
  const options = { json: false };

  async function write(recorded: Timeline | undefined, more: object = {}): Promise<void> {
    const state = { step: 20, tensors: [{ name: 'dense1/bias', shape: [1], data: Float32Array.of(1) }] };
    const weights = [{ name: 'dense1/bias', layersName: 'dense_Dense1/bias' }];
    const history = {
      job: 'vgg',
      program: 'vgg16',
      workers: 4,
      globalBatchSize: 8,
      time: '2026-01-01T00:00:00Z',
      spans: [],
      validations: [],
      ...(recorded && { timeline: recorded }),
      ...more,
    };
    const options = { model: { topology: {}, weights }, history };
    const { tensors } = await digestState(state);
    writeFileSync(checkpoint, Buffer.concat(encodeCheckpoint('uid', state, tensors, options)));
  }

  beforeEach(async () => {
    root = mkdtempSync(join(tmpdir(), 'hayate-explain-'));
    checkpoint = join(root, 'step-20.safetensors');
    written.length = 0;
    Object.assign(terminal, { cwd: root });
    await write(timeline);
  });
  afterEach(() => rmSync(root, { recursive: true, force: true }));

  const stepTime = { steps: 20, seconds: 0.1, parts: { data: 0.02, forward: 0.03, 'backward+update': 0.05 } };

  it('split the whole step of a single rank', async () => {
    await write(undefined, { workers: 1, stepTime });
    await explain({ ...options, source: checkpoint }, terminal, signal, {});
    assert.deepEqual(written.join('').trim().split('\n').slice(1), [
      '  A step takes 100 ms, as the mean of 20 steps:',
      '    20.0 ms  20.0 %  data wait: the next batch was not loaded yet',
      '    30.0 ms  30.0 %  forward',
      '    50.0 ms  50.0 %  backward+update',
      '  XLA compiles parts joined by + as one, so their times cannot be told apart.',
    ]);
  });

  it('show a recorded step only on request', async () => {
    await write(timeline, { stepTime });
    await explain({ ...options, source: checkpoint }, terminal, signal, {});
    assert.doesNotMatch(written.join(''), /lower bound/);
    await explain({ ...options, source: checkpoint, verbose: true }, terminal, signal, {});
    assert.match(written.at(-1)!, /A step takes 100 ms[^]*Step 10 alone[^]*lower bound/);
  });

  it('report the step time and the causes of delays', async () => {
    await explain({ ...options, source: checkpoint }, terminal, signal, {});
    const text = written.join('');
    assert.match(text, /took 60\.0 ms, 1\.\d\d times the lower bound/);
    assert.match(text, /\n +\d\d\.\d ms {2}straggler rank\n/);
  });

  it('report the measured waits of a sharded step', async () => {
    const phases = ['all-gather', 'reduce-scatter'] as const;
    await write({ ...timeline, buckets: timeline.buckets.map((bucket, id) => ({ ...bucket, phase: phases[id]! })) });
    await explain({ ...options, source: checkpoint }, terminal, signal, {});
    const text = written.join('');
    assert.match(text, /took 60\.0 ms, 2\.00 times the lower bound/);
    assert.match(text, /30\.0 ms {2}waiting for all-gathers and reduce-scatters\n[^]*reduce-scatter of dense1/);
  });

  it('report the advice that the job stored', async () => {
    await write({ ...timeline, advice: 'The job waits. It gains 1.50× with more.' });
    await explain({ ...options, source: checkpoint }, terminal, signal, {});
    assert.match(written.join(''), /\n {2}The job waits\.\n {2}It gains 1\.50× with more\.\n/);
  });

  it("report a bucket's delays and its slowest rank", async () => {
    await explain({ ...options, source: checkpoint, bucket: 0 }, terminal, signal, {});
    const text = written.join('');
    assert.match(text, /gradients of conv2d1, 3\.81 MiB/);
    assert.match(text, /started +4\.00 ms later, behind bucket 1\n/);
    assert.match(text, /two-shot: it is large/);
    assert.match(text, /rank 3, for which this rank waited 22\.0 ms/);
    assert.match(text, /the forward pass waited for 30\.0 ms/);
  });

  it('write a trace with begin and end events for each bucket', async () => {
    await explain({ ...options, source: checkpoint, trace: 'step.json' }, terminal, signal, {});
    const { traceEvents } = JSON.parse(readFileSync(join(root, 'step.json'), 'utf8')) as {
      traceEvents: { ph: string; name: string; ts: number; dur?: number; id?: number }[];
    };
    const wait = traceEvents.find(({ name }) => name === 'wait for all-reduce conv2d1');
    assert.deepEqual([wait?.ph, wait?.ts, wait?.dur], ['X', 12_000, 30_000]);
    for (const id of [0, 1]) {
      const ofBucket = traceEvents.filter((event) => event.id === id).map(({ ph }) => ph);
      assert.deepEqual(ofBucket, ['b', 'b', 'e', 'e']);
    }
  });

  it('list the available steps or buckets if the requested one was not recorded', async () => {
    const all = { ...options, source: checkpoint };
    await assert.rejects(
      explain({ ...all, step: 7 }, terminal, signal, {}),
      /step 7 of .* was not recorded; recorded steps: 10/,
    );
    await assert.rejects(explain({ ...all, bucket: 2 }, terminal, signal, {}), /no bucket 2; its buckets are 0 to 1/);
    await write(undefined);
    await assert.rejects(explain(all, terminal, signal, {}), /no recorded steps: steps are recorded from the tenth on/);
  });
});
