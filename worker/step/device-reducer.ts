import type { Transfer } from '../communication/transfer-times.ts';
import type { DeviceAllReduce } from '../engine/device-all-reduce.ts';
import type { Engine } from '../engine/engine.ts';
import type { Handle, TensorSlice } from '../engine/tensor.ts';
import type { PackedSlice } from '../engine/transfers.ts';
import type { StepClock } from '../timeline/recorder.ts';
import type { BucketRegion, GradientReducer } from './gradient-reducer.ts';

/**
 * All-reduces gradients in place, directly between GPUs. A gradient that has its buckets to itself is not copied. The
 * parts of any other bucket are first packed into one buffer. Only `awaitCounts` blocks the host.
 */
export class DeviceReducer implements GradientReducer {
  readonly clock: StepClock;
  readonly #engine: Engine;
  readonly #allReduce: DeviceAllReduce;
  /** The ready parts of each bucket. */
  readonly #parts = new Map<number, PackedSlice[]>();
  /** The tensor and offset at which each submitted bucket is reduced. */
  readonly #storage = new Map<number, { handle: Handle; first: number }>();
  /** All-reduce times of the timed buckets, as marks of {@link clock}. */
  readonly #transfers = new Map<number, Transfer>();

  constructor(engine: Engine, allReduce: DeviceAllReduce) {
    this.#engine = engine;
    this.#allReduce = allReduce;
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
    this.#allReduce.pack(this.#parts.get(bucket) ?? [], buffer);
    this.#parts.set(bucket, [{ handle: buffer, first: 0, offset: 0, length: elements }]);
  }

  submit(bucket: number, isTimed = false): void {
    const [packed, ...more] = this.#parts.get(bucket) ?? [];
    if (packed === undefined || more.length > 0) throw new Error(`bucket ${bucket} is not packed: the plan is wrong`);
    this.#parts.delete(bucket);
    this.#storage.set(bucket, packed);
    const times = this.#allReduce.start(bucket, packed.handle, packed.first, isTimed);
    if (times !== undefined) this.#transfers.set(bucket, times);
  }

  await(bucket: number): number {
    this.#allReduce.join(bucket);
    return 0;
  }

  transferOf(bucket: number): Transfer | undefined {
    return this.#transfers.get(bucket);
  }

  reducedGradient({ bucket, offset, length }: BucketRegion): TensorSlice {
    const { handle, first } = this.#storageOf(bucket);
    return { handle, offset: first + offset, length };
  }

  release(bucket: number): void {
    this.#engine.free(this.#storageOf(bucket).handle);
  }

  submitCounts(bucket: number, counts: Float32Array): void {
    const { length } = counts;
    const uploaded = this.#engine.upload(counts, [length], 'float32');
    this.markReady({ bucket, first: 0, offset: 0, length }, uploaded);
    this.pack(bucket, length);
    this.#engine.free(uploaded);
    this.submit(bucket);
  }

  awaitCounts(bucket: number): Float32Array {
    this.await(bucket);
    const counts = this.#engine.read(this.#storageOf(bucket).handle) as Float32Array;
    this.release(bucket);
    this.check();
    return counts;
  }

  check(): void {
    this.#allReduce.check();
  }

  waitedSeconds(): number {
    return this.#allReduce.waitedSeconds();
  }

  #storageOf(bucket: number): { handle: Handle; first: number } {
    const storage = this.#storage.get(bucket);
    if (storage === undefined) throw new Error(`bucket ${bucket} was never submitted: the plan is wrong`);
    return storage;
  }
}
