/** A compute thread that all-reduces synthetic gradients. */
import { createHash } from 'node:crypto';
import { parentPort } from 'node:worker_threads';
import type { AllReduce, SharedAllReduce } from '../../../worker/communication/all-reduce.ts';
import { openAllReduce } from '../../../worker/communication/open.ts';
import type { AllReducePlan } from '../../../worker/communication/types.ts';
import type { FromRank, RankCommand } from '../rank-messages.ts';
import { fillLocalGradient } from './reference.ts';

export interface ToThread {
  command: Extract<RankCommand, { kind: 'steps' | 'time' }>;
  shared: SharedAllReduce;
}

parentPort!.on('message', ({ command, shared }: ToThread) => {
  try {
    const allReduce = openAllReduce(shared);
    const { rank, plan } = shared;
    parentPort!.postMessage(
      command.kind === 'steps' ? steps(allReduce, command, rank) : time(allReduce, plan, command.repeats, rank),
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
function steps(allReduce: AllReduce, command: Extract<RankCommand, { kind: 'steps' }>, rank: number): FromRank {
  const { plan, steps: count, isLagging = false, orders = [plan.order] } = command;
  let submissions = 0;
  const digest = createHash('sha256');
  for (let step = 0; step <= count; step++) {
    for (const { id } of plan.buckets) {
      if (step === 0) break;
      allReduce.await(id);
      digest.update(allReduce.reduced(id));
    }
    for (const { id } of plan.buckets.toReversed()) {
      if (step === count) break;
      fillLocalGradient(allReduce.outgoing(id) as Float32Array, rank, step, id);
      allReduce.setOrder(orders[submissions++ % orders.length]!);
      allReduce.submit(id);
      if (isLagging) allReduce.await(id);
    }
  }
  return { kind: 'reduced', digest: digest.digest('hex') };
}

/** Limits on the untimed all-reduces that warm up the JIT: many small ones or a few large ones. */
const maxWarmUps = 30;
const warmUpBytes = 16 << 20;

/** Bucket 0 is a barrier. The other buckets are interleaved so that background load affects them equally. */
function time(allReduce: AllReduce, { buckets }: AllReducePlan, repeats: number, rank: number): FromRank {
  const reduce = (bucket: number) => {
    allReduce.submit(bucket);
    allReduce.await(bucket);
  };
  const timed = buckets.slice(1).map(({ id, elements }) => {
    // All buckets get the same input, so their results must match.
    fillLocalGradient(allReduce.outgoing(id) as Float32Array, rank, 0, 1);
    reduce(id);
    const digest = createHash('sha256').update(allReduce.reduced(id)).digest('hex');
    // Each result is the next iteration's input, so use zeros to avoid overflow.
    allReduce.outgoing(id).fill(0);
    const warmUps = Math.min(maxWarmUps, Math.ceil(warmUpBytes / (1 + 4 * elements)));
    for (let i = 0; i < warmUps; i++) reduce(id);
    return { id, digest, seconds: [] as number[], cpuSeconds: 0 };
  });
  for (let i = 0; i < repeats; i++)
    for (const one of timed) {
      reduce(0);
      const cpu = process.cpuUsage();
      const start = performance.now();
      reduce(one.id);
      one.seconds.push((performance.now() - start) / 1000);
      const { user, system } = process.cpuUsage(cpu);
      one.cpuSeconds += (user + system) / 1e6;
    }
  return { kind: 'timed', buckets: timed.map(({ digest, seconds, cpuSeconds }) => ({ digest, seconds, cpuSeconds })) };
}
