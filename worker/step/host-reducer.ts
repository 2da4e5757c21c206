import type { AllReduce } from '../communication/all-reduce.ts';
import { monotonicMs, type Transfer } from '../communication/transfer-times.ts';
import type { Engine } from '../engine/engine.ts';
import type { Handle } from '../engine/tensor.ts';
import type { StepClock } from '../timeline/recorder.ts';
import type { BucketRegion, GradientReducer } from './gradient-reducer.ts';

/** Copies gradients into the host all-reduce buffers. An eager engine updates variables directly from them. */
export class HostReducer implements GradientReducer {
  readonly clock: StepClock = {
    now: () => {
      // A mark waits for XLA's CPU plugin. Otherwise a segment's time would count as the next gradient copy.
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

  constructor(engine: Engine, allReduce: AllReduce) {
    this.#engine = engine;
    this.#allReduce = allReduce;
  }

  markReady({ bucket, first, offset, length }: BucketRegion & { first: number }, gradient: Handle): void {
    const target = this.#allReduce.outgoing(bucket).subarray(offset, offset + length);
    const transfer = this.#engine.send(gradient, target, first);
    this.#engine.transfers?.wait(transfer);
  }

  submit(bucket: number): void {
    this.#allReduce.submit(bucket);
  }

  await(bucket: number): number {
    return this.#allReduce.await(bucket);
  }

  transferOf(bucket: number): Transfer | undefined {
    return this.#allReduce.transfer(bucket);
  }

  reducedGradient({ bucket, offset, length }: BucketRegion): Float32Array {
    return this.#allReduce.reduced(bucket).subarray(offset, offset + length);
  }

  copyBack(buckets: readonly number[], buffer: Handle): void {
    let first = 0;
    for (const reduced of buckets.map((bucket) => this.#allReduce.reduced(bucket))) {
      this.#engine.compiler?.writeRange(buffer, first, reduced);
      first += reduced.length;
    }
  }

  submitCounts(bucket: number, counts: Float32Array): void {
    this.#allReduce.outgoing(bucket).set(counts);
    this.submit(bucket);
  }

  awaitCounts(bucket: number): Float32Array {
    this.await(bucket);
    return this.#allReduce.reduced(bucket).slice();
  }

  check(): void {} // `await` already throws on failure

  waitedSeconds(): number {
    return 0;
  }
}
