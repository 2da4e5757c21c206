/** Process entry point of one rank in all-reduce.test.ts. */
import assert from 'node:assert/strict';
import { Worker } from 'node:worker_threads';
import { sharedCollectiveState } from '../../../../communication/collective-state.ts';
import { sharedTimeouts } from '../../../../communication/timeout.ts';
import type { Bucket, Phase } from '../../../../communication/types.ts';
import { CollectiveMeter, DeviceReducer, type DeviceSchedule } from '../../../../step/gradient-reducer.ts';
import { calibrateDevices } from '../../../connect-devices.ts';
import type { Handle } from '../../../tensor.ts';
import { openPjrtClient } from '../../pjrt/open.ts';
import { NcclAllReduce } from '../all-reduce.ts';
import { accessThroughXla } from './buffer-access.ts';

const client = openPjrtClient('gpu', process.env);
const access = accessThroughXla(client);
const allReduce = new NcclAllReduce(client);

const rank = Number(process.argv[2]);
let cancelled: Int32Array;
let buckets: readonly Bucket[];
let gradients: Handle;
let reducer: DeviceReducer;
/** A clock on which each submission takes a second, so that the launch order does not depend on the machine. */
let seconds = 0;
const clock = { mark: () => seconds, between: (from: number, to: number) => 1000 * (to - from), clearMarks: () => {} };

const offsetOf = (bucket: number) => buckets.slice(0, bucket).reduce((sum, { elements }) => sum + elements, 0);

const commands = {
  library: () => allReduce.library,
  uniqueId: () => allReduce.getUniqueId(),
  connect(uniqueId: Uint8Array, worldSize: number, timeoutMs: number, ranksPerPod?: number) {
    cancelled = new Int32Array(new SharedArrayBuffer(4));
    allReduce.connect(
      uniqueId,
      { rank, worldSize, ranksPerPod },
      { cancelled, timeoutMs, minTimeoutMs: sharedTimeouts(), collectiveState: sharedCollectiveState() },
    );
  },
  calibrate: (worldSize: number) => calibrateDevices(client, allReduce, worldSize, 0),
  /** Uses another thread, because this one may be blocked by then. */
  cancelAfter(delayMs: number) {
    const source = `setTimeout(() => { require('node:worker_threads').workerData[0] = 1; }, ${delayMs});`;
    new Worker(source, { eval: true, workerData: cancelled }).unref();
  },
  /** The last bucket is the host bucket. */
  prepare(schedule: DeviceSchedule) {
    buckets = schedule.plan.buckets.slice(0, -1);
    const meter = new CollectiveMeter(client.stalls, schedule.plan.buckets.length);
    reducer = new DeviceReducer(clock, allReduce, schedule.plan.buckets, schedule, meter);
    const type = buckets[0]?.elementBytes === 2 ? 'bf16' : 'f32';
    // The first buffer moves the gradients away from the start of the arena.
    gradients = allReduce.allocate([
      { type, shape: [3] },
      { type, shape: [offsetOf(buckets.length)] },
    ])[1] as Handle;
  },
  /** Starts the buckets in the order of a backward pass, and joins them in that of a forward pass. */
  step(local: Uint8Array) {
    allReduce.startFromHost(buckets.length, Float32Array.of(1, rank, 1001));
    access.write(gradients, local);
    for (const { id, elements } of buckets.toReversed()) {
      seconds += 1;
      reducer.markReady({ bucket: id, first: offsetOf(id), offset: 0, length: elements }, gradients);
      reducer.submit(id, true);
    }
    for (const { id } of buckets) reducer.await(id);
    const counts = [...allReduce.awaitOnHost(buckets.length)];
    const sums = access.read(gradients);
    allReduce.check();
    for (const { started, ended } of buckets.flatMap(({ id }) => reducer.transferOf(id) ?? []))
      assert.ok(client.between(started, ended) >= 0);
    assert.ok(client.stalls.totalSeconds('communication') >= 0);
    return { sums, counts };
  },
  /** All-reduces the host bucket while rank 0's compute stream waits for a bucket that no other rank starts. */
  countWhileStalled() {
    allReduce.startFromHost(buckets.length, Float32Array.of(1, rank, 1001));
    if (rank === 0) {
      allReduce.start({ bucket: 0, first: 0, elements: 1 }, gradients);
      allReduce.join(0);
    }
    return [...allReduce.awaitOnHost(buckets.length)];
  },
  /** Enqueues all-reduces without a pause, and waits for the last one. */
  queueUp(launches: number) {
    // Loading the kernel of this read later would hide the queue's progress.
    access.read(gradients);
    for (let launch = 0; launch < launches; launch++)
      allReduce.start({ bucket: 0, first: 0, elements: 1024 }, gradients);
    allReduce.join(0);
    access.read(gradients);
    allReduce.check();
  },
  /** Loads a kernel during a collective that no other rank starts. */
  loadWhileStalled() {
    allReduce.start({ bucket: 0, first: 0, elements: 1 }, gradients);
    allReduce.join(0);
    access.loadKernel();
    access.read(gradients);
    allReduce.check();
  },
  /** Launches bucket 0 between pods and bucket 1 within the pod, in the given order. Awaits only `awaited`. */
  launchLevels(order: number[], awaited: number[], betweenPods: Phase = 'all-gather') {
    for (const bucket of order) {
      const level = bucket === 0 ? 'betweenPods' : 'withinPod';
      const phase = bucket === 0 ? betweenPods : 'all-gather';
      allReduce.start({ bucket, phase, level, first: offsetOf(bucket), elements: 32 }, gradients);
    }
    for (const bucket of awaited) allReduce.join(bucket);
    access.read(gradients);
    allReduce.check();
  },
  /** Releases the timing events of collectives that the communicator's thread has yet to enqueue. */
  clearMarksInFlight(launches: number) {
    for (let launch = 0; launch < launches; launch++)
      allReduce.start({ bucket: 0, first: 0, elements: 1 }, gradients, true);
    client.clearMarks();
    allReduce.join(0);
    access.read(gradients);
    allReduce.check();
  },
  setEnvironment: (variables: Record<string, string>) => void Object.assign(process.env, variables),
  broadcast(arrays: Uint8Array[]) {
    allReduce.broadcast(arrays);
    assert.ok(client.memory()!.inUse < 2 ** 24, 'the pool still holds the buffer of the broadcast');
    return arrays;
  },
  close: () => allReduce.close(),
};

export type Commands = typeof commands;

process.on('message', ([name, args]: [keyof Commands, unknown[]]) => {
  try {
    process.send?.({ result: Reflect.apply(commands[name], undefined, args) });
  } catch (error) {
    const { code, message } = error as NodeJS.ErrnoException;
    process.send?.({ failure: { code, message } });
  }
});
