import type { Transfer } from '../communication/transfer-times.ts';
import type { DeviceAllReduce } from '../engine/device-all-reduce.ts';
import type { Engine } from '../engine/engine.ts';
import type { Handle, TensorPart } from '../engine/tensor.ts';
import type { SentPart } from '../engine/transfers.ts';
import type { StepClock } from '../timeline/recorder.ts';
import type { BucketRegion, GradientReducer } from './gradient-reducer.ts';

/**
 * GPUs exchange their gradients among themselves, and each sum replaces this rank's gradient in place. A gradient that
 * fills its buckets alone is sent from where it is. The parts of any other bucket are first packed into one buffer.
 * This thread only enqueues, and never waits.
 */
export class DeviceReducer implements GradientReducer {
  readonly clock: StepClock;
  readonly #engine: Engine;
  readonly #exchange: DeviceAllReduce;
  /** Parts that were handed over, by bucket. */
  readonly #parts = new Map<number, SentPart[]>();
  /** Where the sum of each submitted bucket begins. */
  readonly #places = new Map<number, { handle: Handle; first: number }>();
  /** When the timed buckets were exchanged, in marks of {@link clock}. */
  readonly #transfers = new Map<number, Transfer>();

  constructor(engine: Engine, exchange: DeviceAllReduce) {
    this.#engine = engine;
    this.#exchange = exchange;
    this.clock = {
      now: () => engine.mark(),
      between: (from, to) => engine.between(from, to),
      forget: () => engine.clearMarks(),
    };
  }

  markReady({ bucket, first, offset, length }: BucketRegion & { first: number }, gradient: Handle): void {
    const parts = this.#parts.get(bucket) ?? [];
    parts.push({ handle: gradient, first, offset, length });
    this.#parts.set(bucket, parts);
  }

  pack(bucket: number, elements: number): void {
    const buffer = this.#engine.empty(elements);
    this.#exchange.pack(this.#parts.get(bucket) ?? [], buffer);
    this.#parts.set(bucket, [{ handle: buffer, first: 0, offset: 0, length: elements }]);
  }

  submit(bucket: number, isTimed = false): void {
    const [whole, ...more] = this.#parts.get(bucket) ?? [];
    if (whole === undefined || more.length > 0) throw new Error(`bucket ${bucket} is not packed: the plan is wrong`);
    this.#parts.delete(bucket);
    this.#places.set(bucket, whole);
    const times = this.#exchange.start(bucket, whole.handle, whole.first, isTimed);
    if (times !== undefined) this.#transfers.set(bucket, times);
  }

  await(bucket: number): number {
    this.#exchange.join(bucket);
    return 0;
  }

  transferOf(bucket: number): Transfer | undefined {
    return this.#transfers.get(bucket);
  }

  sumOf({ bucket, offset, length }: BucketRegion): TensorPart {
    const { handle, first } = this.#placeOf(bucket);
    return { handle, offset: first + offset, length };
  }

  release(bucket: number): void {
    this.#engine.free(this.#placeOf(bucket).handle);
  }

  check(): void {
    this.#exchange.check();
  }

  waitedSeconds(): number {
    return this.#exchange.waitedSeconds();
  }

  #placeOf(bucket: number): { handle: Handle; first: number } {
    const place = this.#places.get(bucket);
    if (place === undefined) throw new Error(`bucket ${bucket} was never submitted: the plan is wrong`);
    return place;
  }
}
