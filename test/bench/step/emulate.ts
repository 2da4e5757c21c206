/** A compute thread that emulates each layer's forward and backward pass by sleeping. */
import { parentPort } from 'node:worker_threads';
import type { AllReduce, SharedAllReduce } from '../../../worker/communication/all-reduce.ts';
import { openAllReduce } from '../../../worker/communication/open.ts';
import { monotonicMs } from '../../../worker/communication/transfer-times.ts';
import type { ScheduledBucket } from '../../../worker/communication/types.ts';
import type { FromRank, StepTimeline } from '../rank-messages.ts';
import type { Policy } from './policies.ts';

export interface EmulatedStep extends Pick<Policy, 'submits' | 'awaits'> {
  /** Layers in forward order. Buckets number them from 1. */
  layers: readonly { forwardSeconds: number; backwardSeconds: number }[];
}

export interface ToThread {
  step: EmulatedStep;
  steps: number;
  shared: SharedAllReduce;
}

parentPort?.on('message', ({ step, steps, shared }: ToThread) => {
  try {
    const allReduce = openAllReduce(shared);
    const { buckets, worldSize } = shared.plan;
    for (const { id } of buckets) allReduce.outgoing(id).fill(shared.rank + 1);
    for (const { id } of buckets) allReduce.submit(id);
    const sum = (worldSize * (worldSize + 1)) / 2;
    for (const { id } of buckets) {
      allReduce.await(id);
      if (allReduce.reduced(id).some((value) => value !== sum))
        throw new Error('the all-reduce returned an incorrect result');
      // Each result is the next step's input, so use zeros to avoid overflow.
      allReduce.outgoing(id).fill(0);
    }
    const device = new Device();
    const endedMs: number[] = [];
    const timelines = Array.from({ length: steps }, () => {
      const timeline = emulate(step, buckets, allReduce, device);
      endedMs.push(device.freeMs);
      return timeline;
    });
    parentPort?.postMessage({ kind: 'emulated', endedMs, lastStep: timelines.at(-1)! } satisfies FromRank);
  } catch (error) {
    const { code = 'wrong', message, blamedRank } = error as { code?: string; message: string; blamedRank?: number };
    parentPort?.postMessage({ kind: 'failed', code, message, blamedRank } satisfies FromRank);
  }
});

/** Emulates a backward pass, and the forward pass of the next step. */
function emulate(
  { layers, submits, awaits }: EmulatedStep,
  buckets: readonly ScheduledBucket[],
  allReduce: AllReduce,
  device: Device,
): StepTimeline {
  const beganMs = device.freeMs;
  const timeline: StepTimeline = { backward: [], forward: [], allReduces: [] };
  const compute = (pass: 'backward' | 'forward', index: number, seconds: number) => {
    const startMs = device.freeMs - beganMs;
    device.compute(seconds);
    timeline[pass].push({ layer: index + 1, startMs, endMs: device.freeMs - beganMs });
  };
  const bucketsOfLayer = (index: number) => buckets.filter(({ layer }) => layer === index + 1);
  const awaitAll = (pending: readonly ScheduledBucket[]) => {
    for (const { id } of pending) device.waited(allReduce.await(id));
  };
  for (const [index, { backwardSeconds }] of [...layers.entries()].toReversed()) {
    compute('backward', index, backwardSeconds);
    if (submits === 'when ready') for (const { id } of bucketsOfLayer(index).toReversed()) allReduce.submit(id);
  }
  if (submits === 'after backward') for (const { id } of buckets.toReversed()) allReduce.submit(id);
  if (awaits === 'all') awaitAll(buckets);
  for (const [index, { forwardSeconds }] of layers.entries()) {
    if (awaits === 'each') awaitAll(bucketsOfLayer(index));
    compute('forward', index, forwardSeconds);
  }
  for (const { id, layer } of buckets) {
    const transfer = allReduce.transfer(id);
    if (transfer)
      timeline.allReduces.push({ layer, startMs: transfer.started - beganMs, endMs: transfer.ended - beganMs });
  }
  return timeline;
}

/** A shorter wait means that the all-reduce had already finished. */
const instantSeconds = 50e-6;

/** An emulated device with exact compute times. If the thread oversleeps, the next sleep is shortened. */
class Device {
  readonly #never = new Int32Array(new SharedArrayBuffer(4));
  /** Time at which all queued work finishes. */
  freeMs = monotonicMs();

  compute(seconds: number): void {
    this.freeMs += 1000 * seconds;
    const leftMs = this.freeMs - monotonicMs();
    if (leftMs > 0) Atomics.wait(this.#never, 0, 0, leftMs);
  }

  /** Records a stall of `seconds` that has just ended. */
  waited(seconds: number): void {
    if (seconds > instantSeconds) this.freeMs = Math.max(this.freeMs, monotonicMs());
  }
}
