import type { AllReduce } from '../communication/all-reduce.ts';
import { monotonicMs, type Transfer } from '../communication/transfer-times.ts';
import type { Engine } from '../engine/engine.ts';
import type { Handle } from '../engine/tensor.ts';
import type { StepClock } from '../timeline/recorder.ts';
import type { BucketRegion, GradientReducer } from './gradient-reducer.ts';

/** Copies gradients to the memory of the exchange on the host. Variables are updated from there. */
export class HostReducer implements GradientReducer {
  readonly clock: StepClock = { now: monotonicMs, between: (from, to) => to - from, forget: () => {} };
  readonly #engine: Engine;
  readonly #exchange: AllReduce;

  constructor(engine: Engine, exchange: AllReduce) {
    this.#engine = engine;
    this.#exchange = exchange;
  }

  markReady({ bucket, first, offset, length }: BucketRegion & { first: number }, gradient: Handle): void {
    const target = this.#exchange.outgoing(bucket).subarray(offset, offset + length);
    const transfer = this.#engine.send(gradient, target, first);
    this.#engine.transfers?.wait(transfer);
  }

  pack(): never {
    throw new Error('buckets are packed on devices alone: the plan is wrong');
  }

  submit(bucket: number): void {
    this.#exchange.submit(bucket);
  }

  await(bucket: number): number {
    return this.#exchange.await(bucket);
  }

  transferOf(bucket: number): Transfer | undefined {
    return this.#exchange.transfer(bucket);
  }

  sumOf({ bucket, offset, length }: BucketRegion): Float32Array {
    return this.#exchange.sum(bucket).subarray(offset, offset + length);
  }

  release(): void {}

  check(): void {} // await has thrown

  waitedSeconds(): number {
    return 0;
  }
}
