/**
 * The communication thread of one channel. Large gradient buckets are cut into slices, which are spread over parallel
 * channels. This thread all-reduces the slices of its channel, one at a time.
 *
 * All ranks must process slices in the same order, but their gradients become ready at different times. Each rank
 * therefore proposes its most urgent ready bucket to rank 0, and rank 0 announces the next slice of a bucket that is
 * ready on all ranks. If all buckets of higher priority have completed in this step, rank 0 announces the bucket's
 * remaining slices at once. In FIFO order, or if the update waits for all gradients, nothing is announced: slices run
 * in submission order, which is the same on all ranks.
 *
 * The order may change between two submissions, so the oldest unfinished one decides whether a turn is announced.
 * All ranks have run the same turns, so every rank that has any work finds the same oldest submission.
 */
import { workerData } from 'node:worker_threads';
import { AllReduceError, corruptFrameError } from '../errors/all-reduce-error.ts';
import type { SharedAllReduce } from './all-reduce.ts';
import { receivers } from './collective/chunks.ts';
import { allRanks } from './collective/groups.ts';
import { programOf } from './collective/program.ts';
import type { Step } from './collective/step.ts';
import { CollectiveExecutor } from './collective-executor.ts';
import { pipelineSlices } from './pipeline-slices.ts';
import type { Slice } from './schedule/routes.ts';
import { groupOf } from './schedule/sharding.ts';
import { toRecord } from './shared-state.ts';
import { monotonicMs, type Transfer } from './transfer-times.ts';
import { Ring } from './transport/ring.ts';
import { bucketRows, bucketWords } from './types.ts';

export interface CommThreadData {
  channel: number;
  shared: SharedAllReduce;
  /**
   * The queue of outgoing data for the sender thread. Undefined if the socket buffers are large enough that no queue is
   * needed. See transport/queued-stream.ts.
   */
  queue: SharedArrayBuffer | undefined;
}

/** The slices of one bucket that this channel reduces. `done` counts completed slices across all steps. */
interface Work {
  bucket: number;
  /** Lower is more urgent. */
  priority: number;
  slices: readonly (Slice & { program: readonly Step[] })[];
  done: number;
}

const { channel, shared, queue } = workerData as CommThreadData;
const { plan, number, rank, routes } = shared;
const { worldSize, ranksPerHost } = plan;
const thread = new CollectiveExecutor(shared, channel, queue && new Ring(queue));
const { state, times, chunks } = thread;
const others = receivers(rank, allRanks(worldSize));

const workItems = plan.buckets.flatMap((bucket): Work[] => {
  const { id, layer, collective, phase, level, shards = 1 } = bucket;
  const sharded = phase && {
    phase,
    group: groupOf(rank, worldSize, level!, shards),
    rowElements: bucketWords(bucket) / bucketRows(bucket),
  };
  const route = routes[id]!;
  const assigned = route.by === 'channels' ? route.slices.filter((slice) => slice.channel === channel) : [];
  const slices = assigned.map((slice) => {
    const shape = { elements: slice.length, chunkElements: plan.chunkBytes / 4, worldSize, rank, ranksPerHost };
    return { ...slice, program: programOf(collective, { ...shape, sharded }) };
  });
  // Counts are more urgent than any gradient, so that they are chosen only once all ranks propose them. A rank that
  // drains its gradients for a checkpoint has not submitted the counts of the next step yet.
  const priority = bucket.holdsCounts ? 0 : layer;
  return slices.length === 0 ? [] : [{ bucket: id, priority, slices, done: 0 }];
});

interface Turn {
  work: Work;
  slices: number;
  /** On rank 0, the peer whose proposal took the longest to arrive. */
  latest?: Transfer['latest'];
}

try {
  for (let turn = next(); turn !== undefined; turn = next()) reduceTurn(turn);
} catch (error) {
  if (!(error instanceof AllReduceError)) throw error;
  state.fail(toRecord(error));
}

/** Blocks until work is available. Returns undefined after shutdown or failure. */
function next(): Turn | undefined {
  if (state.waitFor(oldestSubmitted) === undefined) return undefined;
  // Search again. If two buckets were submitted during the first search, it may have seen only the newer bucket.
  const oldest = oldestSubmitted()!;
  if (state.isFifo(oldest.bucket)) return { work: oldest, slices: slicesLeft(oldest) };
  const urgent = mostUrgent()!;
  if (rank === 0) return announceTurn(urgent);
  sendTurn([0], { work: urgent, slices: 1 });
  const turn = receiveTurn(0, urgent);
  return state.waitFor(() => (isSubmitted(turn.work) ? turn : undefined));
}

/**
 * Chooses the least urgent of the buckets that the ranks propose. All ranks submit their buckets in the same order, so
 * that bucket is the most urgent one that is ready everywhere. A more urgent bucket would leave the link idle until the
 * slowest rank has computed it.
 */
function announceTurn(urgent: Work): Turn | undefined {
  const proposals = others.map((from) => {
    const startedMs = monotonicMs();
    const { work } = receiveTurn(from, urgent);
    return { work, rank: from, waitedMs: monotonicMs() - startedMs };
  });
  const candidates = [mostUrgent()!, ...proposals.map(({ work }) => work)];
  const [work] = candidates.toSorted((a, b) => b.priority - a.priority || b.bucket - a.bucket) as [Work];
  if (state.waitFor(() => isSubmitted(work) || undefined) === undefined) return undefined;
  const [latest] = proposals.toSorted((a, b) => b.waitedMs - a.waitedMs);
  const turn = { work, slices: isLast(work) ? slicesLeft(work) : 1, latest };
  sendTurn(others, turn);
  return turn;
}

function sendTurn(to: readonly number[], { work: { bucket }, slices }: Turn): void {
  chunks.send(to, { plan: number, step: ~bucket, bucket, content: 'turn', offset: slices }, 0, 0);
}

/** @param waiting a bucket that is ready on this rank, for error messages */
function receiveTurn(from: number, waiting: Work): Turn {
  const { bucket, slices } = chunks.receiveTurn(from, number, waiting.bucket);
  const work = workItems.find((one) => one.bucket === bucket);
  if (work === undefined) throw corruptFrameError(from, `bucket ${bucket} is not assigned to channel ${channel}`);
  return { work, slices };
}

function slicesLeft({ slices, done }: Work): number {
  return slices.length - (done % slices.length);
}

/** Whether all buckets with a higher priority than this one have completed in the current step. */
function isLast({ bucket, priority }: Work): boolean {
  const steps = state.submitted(bucket);
  // The trial's bucket is sent only once, so it would never count as completed.
  const ofEachStep = workItems.filter((other) => other.bucket !== plan.trialBucket);
  return ofEachStep.every((other) => other.priority >= priority || other.done >= steps * other.slices.length);
}

function isSubmitted({ bucket, slices, done }: Work): boolean {
  return state.submitted(bucket) * slices.length > done;
}

/** Returns the submitted bucket with the lowest layer index, because the next forward pass needs that layer first. */
function mostUrgent(): Work | undefined {
  return firstSubmittedBy(({ priority }) => priority);
}

function oldestSubmitted(): Work | undefined {
  return firstSubmittedBy(({ bucket }) => state.ticket(bucket));
}

function firstSubmittedBy(keyOf: (work: Work) => number): Work | undefined {
  return workItems.filter(isSubmitted).reduce<Work | undefined>((best, work) => {
    return best === undefined || keyOf(work) < keyOf(best) ? work : best;
  }, undefined);
}

function reduceTurn({ work, slices: count, latest }: Turn): void {
  const { bucket, slices, done } = work;
  const first = done % slices.length;
  const step = Math.floor(done / slices.length);
  times.start(bucket, first === 0, latest);
  for (const { operation, offset } of pipelineSlices(slices.slice(first, first + count)))
    thread.execute(operation, { bucket, first: offset, step });
  chunks.flush();
  times.end(bucket);
  work.done += count;
  for (let i = 0; i < count; i++) state.finish(bucket);
}
