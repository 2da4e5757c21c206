import assert from 'node:assert/strict';
import { on } from 'node:events';
import { Worker } from 'node:worker_threads';
import { credentials } from '../../test/security/credentials.ts';
import { AllReduceError } from '../errors/all-reduce-error.ts';
import type { SharedAllReduce } from './all-reduce.ts';
import { type Channels, type ChannelsOptions, startChannels } from './channels.ts';
import { planBuckets } from './schedule/buckets.ts';
import type { AlgorithmSetting } from './schedule/choose.ts';
import { planAllReduce } from './schedule/plan.ts';
import type { AllReducePlan } from './types.ts';

const constants = { alphaSeconds: 1e-4, betaSecondsPerByte: 1e-9, gammaSecondsPerByte: 1e-10, overheadSeconds: 1e-5 };
const fence = { jobUid: 'job', attempt: 1 };
const base: ChannelsOptions = {
  host: '127.0.0.1',
  port: 0,
  channels: 1,
  rank: 0,
  worldSize: 1,
  fence,
  credentials,
  timeoutMs: 20_000,
  connectTimeoutMs: 10_000,
};

/** A plan with one small bucket. The compute thread reduces it, unless `TwoShot` routes it to the channels. */
function planOf(worldSize: number, algorithm: AlgorithmSetting = 'Auto'): AllReducePlan {
  const buckets = planBuckets([{ index: 0, layer: 0, elements: 100 }], { bucketBytes: 1 << 20 });
  return planAllReduce({ buckets, worldSize, constants, order: 'Priority', algorithm });
}

async function startPair(options: Partial<ChannelsOptions>[] = [{}, {}]): Promise<Channels[]> {
  const pair = await Promise.all(options.map((o, rank) => startChannels({ ...base, worldSize: 2, rank, ...o })));
  const peers = pair.map(({ endpoint }) => ({ host: '127.0.0.1', ...endpoint }));
  await Promise.all(pair.map((channels) => channels.connect(peers)));
  return pair;
}

/** Compute thread code that awaits bucket 0 and posts the result. */
const waiting = `
      try {
        allReduce.await(0);
        parentPort.postMessage([...new Set(allReduce.reduced(0))]);
      } catch ({ code, message, blamedRank }) {
        parentPort.postMessage({ code, message, blamedRank });
      }`;

/** Starts a compute thread that submits bucket 0 and then runs `rest`. */
function compute(shared: SharedAllReduce, rest: string): Worker {
  const code = `
    const { parentPort, workerData } = require('node:worker_threads');
    import(workerData.module).then(({ openAllReduce }) => {
      const allReduce = openAllReduce(workerData.shared);
      allReduce.outgoing(0).fill(1 + workerData.shared.rank);
      allReduce.submit(0);
      parentPort.postMessage('submitted');
      ${rest}
    });`;
  const workerData = { shared, module: new URL('./open.ts', import.meta.url).href };
  return new Worker(code, { eval: true, workerData });
}

/** Returns the worker's next message, buffering any that arrive together. */
async function next(worker: Worker): Promise<unknown> {
  const messages = inboxes.get(worker) ?? on(worker, 'message');
  inboxes.set(worker, messages);
  const { value } = (await messages.next()) as { value: unknown[] };
  return value[0];
}
const inboxes = new WeakMap<Worker, ReturnType<typeof on>>();

describe('startChannels', () => {
  const started: Channels[] = [];
  const workers: Worker[] = [];
  afterEach(async () => {
    await Promise.all(started.splice(0).map((channels) => channels.close()));
    await Promise.all(workers.splice(0).map((worker) => worker.terminate()));
  });

  it('reports a non-finite gradient as such on its own rank, even if a peer detects it first', async () => {
    const pair = await startPair();
    started.push(...pair);
    const failure = new Promise<AllReduceError>((resolve) => pair[0]!.onFailure(resolve));
    pair[1]!.abort(new AllReduceError('nonFinite', 'rank 0 computed NaN', { blamedRank: 0 }));
    const { code, message, blamedRank } = await failure;
    assert.deepEqual([code, message, blamedRank], ['nonFinite', 'rank 0 computed NaN', 0]);
  });

  it('ends the transfer of a small bucket when it is sent, and not when its sum is read', async () => {
    const pair = await startPair();
    started.push(...pair);
    const timed = `
      const neededMs = Number(process.hrtime.bigint()) / 1e6;
      allReduce.await(0);
      const { started, ended } = allReduce.transfer(0);
      parentPort.postMessage(started <= ended && ended <= neededMs);`;
    const opened = await Promise.all(pair.map((channels) => channels.open(planOf(2))));
    const threads = opened.map((shared) => compute(shared, timed));
    workers.push(...threads);
    await Promise.all(threads.map(next));
    assert.deepEqual(await Promise.all(threads.map(next)), [true, true]);
  });

  it('all-reduces between compute threads', async () => {
    const pair = await startPair();
    started.push(...pair);
    const threads = (await Promise.all(pair.map((channels) => channels.open(planOf(2))))).map((shared) =>
      compute(shared, waiting),
    );
    workers.push(...threads);
    await Promise.all(threads.map(next));
    assert.deepEqual(await Promise.all(threads.map(next)), [[3], [3]]);
  });

  it('uses the smallest channel count of all ranks', async () => {
    const pair = await startPair([{ channels: 2 }, { channels: 1 }]);
    started.push(...pair);
    const shared = await Promise.all(pair.map((channels) => channels.open(planOf(2, 'TwoShot'))));
    assert.deepEqual(
      shared.map(({ arena }) => arena.channels.length),
      [1, 1],
    );
    const threads = shared.map((each) => compute(each, waiting));
    workers.push(...threads);
    await Promise.all(threads.map(next));
    assert.deepEqual(await Promise.all(threads.map(next)), [[3], [3]]);
  });

  it('wakes a blocked compute thread on abort, and calls the listener once', async () => {
    const pair = await startPair();
    started.push(...pair);
    const [shared] = await Promise.all(pair.map((channels) => channels.open(planOf(2))));
    const thread = compute(shared!, waiting);
    workers.push(thread);
    assert.equal(await next(thread), 'submitted');
    const heard: AllReduceError[] = [];
    pair[0]!.onFailure((error) => heard.push(error));
    const woken = next(thread);
    const error = new AllReduceError('peerLost', 'rank 1 reported an error in its program', { blamedRank: 1 });
    pair[0]!.abort(error);
    pair[0]!.abort(new AllReduceError('corruptFrame', 'later'));
    assert.deepEqual(await woken, { code: 'peerLost', message: error.message, blamedRank: 1 });
    assert.deepEqual(heard, [error]);
    await assert.rejects(pair[0]!.open(planOf(2)), error);
  });

  it('reports the missing rank and the bucket to the compute thread on timeout', async () => {
    const pair = await startPair([{ timeoutMs: 100 }, {}]);
    started.push(...pair);
    const [shared] = await Promise.all(pair.map((channels) => channels.open(planOf(2))));
    const thread = compute(shared!, waiting);
    workers.push(thread);
    assert.equal(await next(thread), 'submitted');
    const failure = (await next(thread)) as AllReduceError;
    assert.deepEqual([failure.code, failure.blamedRank], ['allReduceTimeout', 1]);
    assert.match(failure.message, /^rank 1 sent nothing for the gradients of layer 0 \(bucket 0\) in step 1 /);
  });

  it('reports a port that is in use', async () => {
    const first = await startChannels(base);
    started.push(first);
    const { port } = first.endpoint;
    await assert.rejects(startChannels({ ...base, port }), {
      code: 'portInUse',
      message: new RegExp(`127.0.0.1:${port} `),
    });
  });

  it('gives network policy advice if a rank is unreachable', async () => {
    const channels = await startChannels({ ...base, worldSize: 2, rank: 0, connectTimeoutMs: 300 });
    started.push(channels);
    const peers = [
      { host: '127.0.0.1', ...channels.endpoint },
      { host: '127.0.0.1', port: 1, channels: 1 },
    ];
    const message =
      /rank 1 .* within 0.3 s: no response from 127.0.0.1:1; .* communication.port and the ports after it/;
    await assert.rejects(channels.connect(peers), { code: 'peerLost', message });
  });

  it('rejects a peer from another attempt', async () => {
    const pair = [{}, { fence: { ...fence, attempt: 2 } }].map((o, rank) =>
      startChannels({ ...base, worldSize: 2, rank, connectTimeoutMs: 1000, ...o }),
    );
    started.push(...(await Promise.all(pair)));
    const peers = started.map(({ endpoint }) => ({ host: '127.0.0.1', ...endpoint }));
    await assert.rejects(started[0]!.connect(peers), { code: 'peerLost', blamedRank: 1, message: /another attempt/ });
  });
});
