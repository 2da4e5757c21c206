/**
 * A channel: a thread that exchanges its units of large buckets, one after another.
 *
 * All ranks must exchange the same unit next, but their gradients are ready at different moments. So rank 0 decides: it
 * takes the most urgent unit that it has, and the others wait until they have it too. When nothing more urgent can
 * follow in this step, rank 0 takes all remaining units of the bucket at once, and they follow each other without a
 * pause.
 */
import { workerData } from 'node:worker_threads';
import type { SharedAllReduce } from './all-reduce.ts';
import { AllReduceError } from './all-reduce-error.ts';
import { receivers } from './collective/chunks.ts';
import { allRanks } from './collective/groups.ts';
import { programOf } from './collective/program.ts';
import type { Step } from './collective/step.ts';
import { CollectiveExecutor } from './collective-executor.ts';
import { unusable } from './failures.ts';
import { joined } from './joined.ts';
import type { Unit } from './schedule/routes.ts';
import { toRecord } from './shared-state.ts';
import { Ring } from './transport/ring.ts';

/** What a channel thread is started with. */
export interface CommThreadData {
  channel: number;
  shared: SharedAllReduce;
  /**
   * Leads to a thread that writes for this channel; undefined if sockets buffer enough. See transport/queued-stream.ts.
   */
  queue: SharedArrayBuffer | undefined;
}

/** The units of a bucket on this channel. `done` counts all that were exchanged since the plan was opened. */
interface Work {
  bucket: number;
  layer: number;
  units: readonly (Unit & { program: readonly Step[] })[];
  done: number;
}

const { channel, shared, queue } = workerData as CommThreadData;
const { plan, number, rank, routes } = shared;
const { worldSize, ranksPerHost } = plan;
const thread = new CollectiveExecutor(shared, channel, queue && new Ring(queue));
const { state, times, chunks } = thread;
const others = receivers(rank, allRanks(worldSize));

const works = plan.buckets.flatMap(({ id, layer, collective }): Work[] => {
  const route = routes[id]!;
  const mine = route.by === 'channels' ? route.units.filter((unit) => unit.channel === channel) : [];
  const units = mine.map((unit) => {
    const shape = { elements: unit.length, chunkElements: plan.chunkBytes / 4, worldSize, rank, ranksPerHost };
    return { ...unit, program: programOf(collective, shape) };
  });
  return units.length === 0 ? [] : [{ bucket: id, layer, units, done: 0 }];
});

/** What the ranks exchange next: this many units of a bucket. */
interface Turn {
  work: Work;
  units: number;
}

try {
  for (let turn = next(); turn !== undefined; turn = next()) exchange(turn);
} catch (error) {
  if (!(error instanceof AllReduceError)) throw error;
  state.fail(toRecord(error));
}

/** Blocks until there is something to exchange. Undefined if the exchange is over. */
function next(): Turn | undefined {
  const urgent = state.waitFor(mostUrgent);
  if (urgent === undefined) return undefined;
  if (rank === 0) {
    const { bucket } = urgent;
    const units = isLast(urgent) ? unitsLeft(urgent) : 1;
    chunks.send(others, { plan: number, step: ~bucket, bucket, content: 'turn', offset: units }, 0, 0);
    return { work: urgent, units };
  }
  const { bucket, units } = chunks.receiveTurn(number, urgent.bucket);
  const work = works.find((one) => one.bucket === bucket);
  if (work === undefined) throw unusable(0, `bucket ${bucket} is not for channel ${channel}`);
  return state.waitFor(() => (isSubmitted(work) ? { work, units } : undefined));
}

/** Units that are still to be exchanged in this step. */
function unitsLeft({ units, done }: Work): number {
  return units.length - (done % units.length);
}

/** Whether everything more urgent has been exchanged in this step. */
function isLast({ bucket, layer }: Work): boolean {
  const steps = state.submitted(bucket);
  return (
    plan.order === 'FIFO' || works.every((other) => other.layer >= layer || other.done >= steps * other.units.length)
  );
}

function isSubmitted({ bucket, units, done }: Work): boolean {
  return state.submitted(bucket) * units.length > done;
}

/**
 * The submitted bucket of the lowest layer, which the next forward pass needs first. With the order FIFO, the one that
 * was submitted first.
 */
function mostUrgent(): Work | undefined {
  const urgency = plan.order === 'Priority' ? (work: Work) => work.layer : (work: Work) => state.ticket(work.bucket);
  return works.filter(isSubmitted).reduce<Work | undefined>((best, work) => {
    return best === undefined || urgency(work) < urgency(best) ? work : best;
  }, undefined);
}

function exchange({ work, units: count }: Turn): void {
  const { bucket, units, done } = work;
  const first = done % units.length;
  const step = Math.floor(done / units.length);
  times.start(bucket, first === 0);
  for (const { act, offset } of joined(units.slice(first, first + count)))
    thread.follow(act, { bucket, first: offset, step });
  chunks.flush();
  times.end(bucket);
  work.done += count;
  for (let i = 0; i < count; i++) state.finish(bucket);
}
