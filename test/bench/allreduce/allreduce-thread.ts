/** A compute thread that all-reduces synthetic gradients. */
import { createHash } from 'node:crypto';
import { parentPort } from 'node:worker_threads';
import type { AllReduce, SharedAllReduce } from '../../../worker/communication/all-reduce.ts';
import { openAllReduce } from '../../../worker/communication/open.ts';
import type { AllReducePlan } from '../../../worker/communication/types.ts';
import type { FromRank, RankOrder } from '../rank-messages.ts';
import { contribute } from './local-gradient.ts';

export interface ToThread {
  order: Extract<RankOrder, { kind: 'steps' | 'time' }>;
  shared: SharedAllReduce;
}

parentPort!.on('message', ({ order, shared }: ToThread) => {
  try {
    const exchange = openAllReduce(shared);
    const { rank, plan } = shared;
    parentPort!.postMessage(
      order.kind === 'steps' ? steps(exchange, plan, order.steps, rank) : time(exchange, plan, order.repeats, rank),
    );
  } catch (error) {
    const { code, message, blamedRank } = error as { code: string; message: string; blamedRank?: number };
    parentPort!.postMessage({ kind: 'failed', code, message, blamedRank } satisfies FromRank);
  }
});

/**
 * Follows the access pattern of training: reads reduced gradients in ascending bucket order, then submits local
 * gradients in descending order, with no barrier between steps.
 */
function steps(exchange: AllReduce, plan: AllReducePlan, count: number, rank: number): FromRank {
  const digest = createHash('sha256');
  for (let step = 0; step <= count; step++) {
    for (const { id } of plan.buckets) {
      if (step === 0) break;
      exchange.await(id);
      digest.update(exchange.reduced(id));
    }
    for (const { id } of plan.buckets.toReversed()) {
      if (step === count) break;
      contribute(exchange.outgoing(id), rank, step, id);
      exchange.submit(id);
    }
  }
  return { kind: 'summed', digest: digest.digest('hex') };
}

/** Limits on the untimed all-reduces that warm up the JIT: many small ones or a few large ones. */
const maxWarmUps = 30;
const warmUpBytes = 16 << 20;

/** Bucket 0 is a barrier. The other buckets are interleaved so that background load affects them equally. */
function time(exchange: AllReduce, { buckets }: AllReducePlan, repeats: number, rank: number): FromRank {
  const sum = (bucket: number) => {
    exchange.submit(bucket);
    exchange.await(bucket);
  };
  const timed = buckets.slice(1).map(({ id, elements }) => {
    // All buckets get the same input, so their results must match.
    contribute(exchange.outgoing(id), rank, 0, 1);
    sum(id);
    const digest = createHash('sha256').update(exchange.reduced(id)).digest('hex');
    // Each result is the next iteration's input, so use zeros to avoid overflow.
    exchange.outgoing(id).fill(0);
    const warmUps = Math.min(maxWarmUps, Math.ceil(warmUpBytes / (1 + 4 * elements)));
    for (let i = 0; i < warmUps; i++) sum(id);
    return { id, digest, seconds: [] as number[], cpuSeconds: 0 };
  });
  for (let i = 0; i < repeats; i++)
    for (const one of timed) {
      sum(0);
      const cpu = process.cpuUsage();
      const start = performance.now();
      sum(one.id);
      one.seconds.push((performance.now() - start) / 1000);
      const { user, system } = process.cpuUsage(cpu);
      one.cpuSeconds += (user + system) / 1e6;
    }
  return { kind: 'timed', buckets: timed.map(({ digest, seconds, cpuSeconds }) => ({ digest, seconds, cpuSeconds })) };
}
