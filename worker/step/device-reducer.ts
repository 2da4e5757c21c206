import type { Transfer } from '../communication/transfer-times.ts';
import type { DeviceAllReduce } from '../engine/device-all-reduce.ts';
import type { Engine } from '../engine/engine.ts';
import type { Handle } from '../engine/tensor.ts';
import type { StepClock } from '../timeline/recorder.ts';
import type { BucketRegion, GradientReducer } from './gradient-reducer.ts';

/** All-reduces gradient buffers in place, directly between GPUs. Only `awaitCounts` blocks the host. */
export class DeviceReducer implements GradientReducer {
  readonly clock: StepClock;
  readonly #allReduce: DeviceAllReduce;
  /** The gradient buffer of each bucket, and the bucket's offset in it. */
  readonly #storage = new Map<number, { buffer: Handle; first: number }>();
  /** All-reduce times of the timed buckets, as marks of {@link clock}. */
  readonly #transfers = new Map<number, Transfer>();

  constructor(engine: Engine, allReduce: DeviceAllReduce) {
    this.#allReduce = allReduce;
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
    const storage = this.#storage.get(bucket);
    if (storage === undefined) throw new Error(`bucket ${bucket} is not ready: the plan is wrong`);
    const times = this.#allReduce.start(bucket, storage.buffer, storage.first, isTimed);
    if (times !== undefined) this.#transfers.set(bucket, times);
  }

  await(bucket: number): number {
    this.#allReduce.join(bucket);
    return 0;
  }

  transferOf(bucket: number): Transfer | undefined {
    return this.#transfers.get(bucket);
  }

  reducedGradient(): never {
    throw new Error('reduced gradients stay on the GPU: the plan is wrong');
  }

  copyBack(): void {} // reduced in place

  submitCounts(bucket: number, counts: Float32Array): void {
    this.#allReduce.startFromHost(bucket, counts);
  }

  awaitCounts(bucket: number): Float32Array {
    const counts = this.#allReduce.awaitOnHost(bucket);
    this.check();
    return counts;
  }

  check(): void {
    this.#allReduce.check();
  }

  waitedSeconds(): number {
    return this.#allReduce.waitedSeconds();
  }
}
