import type { AllReduce } from '../communication/all-reduce.ts';
import { chunks } from '../communication/collective/chunks.ts';
import { type Launch, linkInputs, planLaunches, usesPriority } from '../communication/schedule/launches.ts';
import { monotonicMs, type Transfer } from '../communication/transfer-times.ts';
import {
  type AllReducePlan,
  type Bucket,
  gradientBuckets,
  type LinkConstants,
  type Order,
} from '../communication/types.ts';
import type { CompiledTraining } from '../compile/build.ts';
import { allBuckets } from '../compile/plan-counts.ts';
import type { DeviceAllReduce, Engine } from '../engine/engine.ts';
import type { StallTimer } from '../engine/stall-timer.ts';
import type { Handle } from '../engine/tensor.ts';
import type { StepClock } from './recorder.ts';

export interface BucketRegion {
  bucket: number;
  offset: number;
  length: number;
}

/**
 * All-reduces gradients, like the `Reducer` of PyTorch DDP. `HostReducer` works in host memory, and `DeviceReducer`
 * between GPUs. For each bucket, call `markReady` for every part and then `submit`. In the next step, call `await` and
 * then `copyBack`, or with an eager engine {@link HostReducer.reducedGradient}. All ranks must submit buckets in the
 * same order.
 */
export interface GradientReducer {
  /** The clock that times both the computation and the all-reduces of {@link transferOf}. */
  readonly clock: StepClock;
  /** Marks a part of a bucket as final. Its data is in `gradient`, starting at element `first`. */
  markReady(part: BucketRegion & { first: number }, gradient: Handle): void;
  /** Starts the asynchronous all-reduce of a complete bucket. */
  submit(bucket: number, isTimed?: boolean): void;
  /** Changes the order of the all-reduces, in a job with a trial. All ranks must call it before the same step. */
  setOrder(order: Order): void;
  /** Makes later kernels wait for the bucket's all-reduce. Throws AllReduceError. */
  await(bucket: number): void;
  /**
   * Returns the timing of a bucket's all-reduce. Call it after `await`. On a GPU, the timing is available only if the
   * bucket was submitted with `isTimed`.
   */
  transferOf(bucket: number): Transfer | undefined;
  /** Ensures that `buffer` holds these consecutive reduced buckets. Only the XLA engine calls it, after `await`. */
  copyBack(buckets: readonly number[], buffer: Handle): void;
  /**
   * Starts summing a few values of the host over all ranks, such as the denominators of the loss, votes or timings.
   * Each kind of values has its own bucket.
   */
  submitValues(bucket: number, values: Float32Array): void;
  /** Blocks until the values are summed, and returns the sums. Throws AllReduceError. */
  awaitValues(bucket: number): Float32Array;
  /**
   * Throws AllReduceError if an all-reduce failed. After reading data from a GPU, call this method to confirm that the
   * data is valid.
   */
  check(): void;
}

/**
 * Counts the collectives of a rank, and times the waits for them. Every collective of training and validation passes
 * through a reducer, so the reducers call the meter, and none is missed. A single rank has no meter.
 */
export class CollectiveMeter {
  /** How often each bucket has been submitted. The array is in shared memory, so that the main thread can read it. */
  readonly submissions: Uint32Array;
  readonly #stalls: StallTimer;
  readonly #onSubmit: (() => void) | undefined;

  constructor(stalls: StallTimer, bucketCount: number, onSubmit?: () => void) {
    this.submissions = new Uint32Array(new SharedArrayBuffer(Uint32Array.BYTES_PER_ELEMENT * bucketCount));
    this.#stalls = stalls;
    this.#onSubmit = onSubmit;
  }

  submitted(bucket: number): void {
    this.#onSubmit?.();
    if (bucket < this.submissions.length) this.submissions[bucket]! += 1;
  }

  beginWait(): void {
    this.#stalls.begin();
  }

  endWait(): void {
    this.#stalls.end('communication');
  }
}

/** All-reduces gradients in host memory. An eager engine updates its variables directly from the host buffers. */
export class HostReducer implements GradientReducer {
  readonly clock: StepClock = {
    now: () => {
      // XLA's CPU plugin runs kernels asynchronously, so call `mark` to wait for them. Otherwise the time of unfinished
      // kernels would be counted as time spent copying.
      if (this.#engine.compiler !== undefined) this.#engine.mark();
      return monotonicMs();
    },
    between: (from, to) => to - from,
    clear: () => {
      if (this.#engine.compiler !== undefined) this.#engine.clearMarks();
    },
  };
  readonly #engine: Engine;
  readonly #allReduce: AllReduce;
  readonly #meter: CollectiveMeter | undefined;

  constructor(engine: Engine, allReduce: AllReduce, meter?: CollectiveMeter) {
    this.#engine = engine;
    this.#allReduce = allReduce;
    this.#meter = meter;
  }

  markReady({ bucket, first, offset, length }: BucketRegion & { first: number }, gradient: Handle): void {
    const target = this.#allReduce.outgoing(bucket).subarray(offset, offset + length);
    if (target instanceof Uint16Array) return this.#engine.compiler!.readRange(gradient, first, target);
    const transfer = this.#engine.send(gradient, target, first);
    this.#engine.transfers?.wait(transfer);
  }

  submit(bucket: number): void {
    this.#meter?.submitted(bucket);
    this.#allReduce.submit(bucket);
  }

  setOrder(order: Order): void {
    this.#allReduce.setOrder(order);
  }

  await(bucket: number): void {
    this.#meter?.beginWait();
    this.#allReduce.await(bucket);
    this.#meter?.endWait();
  }

  transferOf(bucket: number): Transfer | undefined {
    return this.#allReduce.transfer(bucket);
  }

  /** Returns a part of a reduced bucket, without copying it. Call it after `await`. */
  reducedGradient({ bucket, offset, length }: BucketRegion): Float32Array {
    return this.#allReduce.reduced(bucket).subarray(offset, offset + length) as Float32Array;
  }

  copyBack(buckets: readonly number[], buffer: Handle): void {
    let first = 0;
    for (const reduced of buckets.map((bucket) => this.#allReduce.reduced(bucket))) {
      this.#engine.compiler?.writeRange(buffer, first, reduced);
      first += reduced.length;
    }
  }

  submitValues(bucket: number, values: Float32Array): void {
    this.#allReduce.outgoing(bucket).set(values);
    this.submit(bucket);
  }

  awaitValues(bucket: number): Float32Array {
    this.await(bucket);
    return this.#allReduce.reduced(bucket).slice() as Float32Array;
  }

  check(): void {} // `await` already throws on failure
}

/** Returns the reducer of an eager engine, whose gradients are always reduced in host memory. */
export function asHostReducer(reducer: GradientReducer): HostReducer {
  if (reducer instanceof HostReducer) return reducer;
  throw new Error('the reduced gradients are not in host memory: the plan is wrong');
}

/**
 * The backward passes whose timings determine the all-reduce order. The first three passes are not timed, because they
 * also load kernels.
 */
const timedPasses = { first: 3, count: 3 };

/** The inputs for planning the order of the all-reduces. They are the same on all ranks. */
export interface DeviceSchedule {
  plan: AllReducePlan;
  constants: LinkConstants;
}

/**
 * All-reduces gradient buffers in place, directly between GPUs. At first, each bucket's all-reduce starts as soon as
 * the bucket is ready. After a few backward passes, the ranks average the times at which each bucket became ready. From
 * then on, the ranks use the order that `planLaunches` derives from these times. The host blocks only while it collects
 * these times, and in `awaitValues`.
 */
export class DeviceReducer implements GradientReducer {
  readonly clock: StepClock;
  readonly #allReduce: DeviceAllReduce;
  readonly #buckets: readonly Bucket[];
  readonly #meter: CollectiveMeter | undefined;
  /** Undefined if buckets are always launched in the order in which they are submitted. */
  readonly #schedule: DeviceSchedule | undefined;
  /** The gradient buffer of each bucket, and the bucket's offset in it. */
  readonly #storage = new Map<number, { buffer: Handle; first: number }>();
  /** The start and end of each timed all-reduce launch, by bucket. The timestamps are from {@link clock}. */
  readonly #timed = new Map<number, NonNullable<Transfer['launches']>>();
  /** The buckets submitted so far in this backward pass. If the pass is timed, each maps to its submission time. */
  readonly #submitted = new Map<number, number | undefined>();
  /** For each timed backward pass, when each bucket was submitted, in seconds after the first bucket. */
  readonly #readySeconds: number[][] = [];
  #passes = 0;
  #order: readonly Launch[] | undefined;
  #launched = 0;
  /** Whether the planned order is set aside. */
  #isFifo = false;

  constructor(
    engine: Pick<Engine, 'mark' | 'between' | 'clearMarks'>,
    allReduce: DeviceAllReduce,
    buckets: readonly Bucket[],
    schedule?: DeviceSchedule,
    meter?: CollectiveMeter,
  ) {
    this.#allReduce = allReduce;
    this.#buckets = buckets;
    this.#meter = meter;
    this.#schedule = schedule && usesPriority(schedule.plan) ? schedule : undefined;
    this.clock = {
      now: () => engine.mark(),
      between: (from, to) => engine.between(from, to),
      clear: () => engine.clearMarks(),
    };
  }

  markReady({ bucket, first }: BucketRegion & { first: number }, buffer: Handle): void {
    this.#storage.set(bucket, { buffer, first });
  }

  submit(bucket: number, isTimed = false): void {
    this.#meter?.submitted(bucket);
    this.#timed.delete(bucket);
    for (const launch of this.#takeLaunches(bucket)) this.#launch(launch, isTimed);
    if (this.#schedule !== undefined && this.#submitted.size === gradientBuckets(this.#buckets).length)
      this.#endPass(this.#schedule);
  }

  setOrder(order: Order): void {
    this.#isFifo = order === 'FIFO';
  }

  await(bucket: number): void {
    this.#meter?.beginWait();
    this.#allReduce.join(bucket);
    this.#meter?.endWait();
  }

  transferOf(bucket: number): Transfer | undefined {
    const launches = this.#timed.get(bucket);
    return launches && { started: launches[0]!.started, ended: launches.at(-1)!.ended, launches };
  }

  copyBack(): void {} // reduced in place

  submitValues(bucket: number, values: Float32Array): void {
    this.#meter?.submitted(bucket);
    this.#allReduce.startFromHost(bucket, values);
  }

  awaitValues(bucket: number): Float32Array {
    this.#meter?.beginWait();
    const sums = this.#allReduce.awaitOnHost(bucket);
    this.#meter?.endWait();
    this.check();
    return sums;
  }

  check(): void {
    this.#allReduce.check();
  }

  /** Records that `bucket` was submitted, and returns the launches that can start now. */
  #takeLaunches(bucket: number): readonly Launch[] {
    const { elements, elementBytes = 4 } = this.#buckets[bucket]!;
    if (this.#schedule !== undefined) {
      const isTimedPass = this.#order === undefined && this.#passes >= timedPasses.first;
      this.#submitted.set(bucket, isTimedPass ? this.clock.now() : undefined);
    }
    if (this.#order === undefined || this.#isFifo) {
      const { fixedChunkBytes } = this.#schedule?.plan ?? {};
      if (fixedChunkBytes === undefined || elements === 0) return [{ bucket, first: 0, elements }];
      const cut = chunks(0, elements, fixedChunkBytes / elementBytes);
      return cut.map(({ offset, length }) => ({ bucket, first: offset, elements: length }));
    }
    const from = this.#launched;
    while (this.#submitted.has(this.#order[this.#launched]?.bucket ?? -1)) this.#launched += 1;
    return this.#order.slice(from, this.#launched);
  }

  #launch({ bucket, first, elements }: Launch, isTimed: boolean): void {
    const storage = this.#storage.get(bucket);
    if (storage === undefined) throw new Error(`bucket ${bucket} is not ready: the plan is wrong`);
    const { phase, level } = this.#buckets[bucket]!;
    const collective = { bucket, phase, level, first: storage.first + first, elements };
    const marks = this.#allReduce.start(collective, storage.buffer, isTimed);
    if (marks !== undefined) this.#timed.set(bucket, [...(this.#timed.get(bucket) ?? []), { ...marks, elements }]);
  }

  #endPass(schedule: DeviceSchedule): void {
    const [start] = this.#submitted.values();
    if (start !== undefined) {
      const marks = gradientBuckets(this.#buckets).map(({ id }) => this.#submitted.get(id)!);
      this.#readySeconds.push(marks.map((mark) => this.clock.between(start, mark) / 1000));
      if (this.#readySeconds.length === timedPasses.count) this.#order = this.#agreeOnOrder(schedule);
    }
    this.#submitted.clear();
    this.#launched = 0;
    this.#passes += 1;
  }

  /** Plans the launch order. The timings are all-reduced first, so that every rank computes the same order. */
  #agreeOnOrder({ plan, constants }: DeviceSchedule): Launch[] {
    const gradients = gradientBuckets(this.#buckets);
    const medians = gradients.map(
      (_, at) => this.#readySeconds.map((pass) => pass[at]!).toSorted((a, b) => a - b)[timedPasses.count >> 1]!,
    );
    this.submitValues(this.#buckets.length, Float32Array.from(medians));
    const sums = this.awaitValues(this.#buckets.length);
    const buckets = gradients.map((bucket, at) => ({ ...bucket, readySeconds: sums[at]! / plan.worldSize }));
    return planLaunches({ buckets, ...linkInputs(plan, constants) });
  }
}

/** A no-op all-reduce for a single rank. Input and output share memory. */
export function loopback(buckets: readonly Bucket[]): AllReduce<Float32Array> {
  const slots = buckets.map(({ elements }) => new Float32Array(elements));
  return {
    outgoing: (bucket) => slots[bucket] as Float32Array,
    submit: () => {},
    setOrder: () => {},
    await: () => 0,
    reduced: (bucket) => slots[bucket] as Float32Array,
    transfer: () => undefined,
  };
}

export function singleRankReducer(
  training: Pick<CompiledTraining, 'buckets' | 'counts' | 'skipVote' | 'request'>,
): GradientReducer {
  const { engine } = training.request;
  const buckets = allBuckets(training);
  if (engine.allReduce === undefined) return new HostReducer(engine, loopback(buckets));
  return new DeviceReducer(engine, engine.allReduce, buckets);
}
