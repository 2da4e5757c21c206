import type { Engine } from '../engine/engine.ts';
import { elementsOf, type Handle } from '../engine/tensor.ts';
import type { Reading, StepContext } from './step-context.ts';

/** Reads at once, and waits for the device. */
export function readNow(engine: Engine): StepContext['reader'] {
  return (handle): Reading => ({ data: engine.read(handle), transfer: 0 });
}

/** Steps whose numbers may be under way at the same time. */
const stepsUnderWay = 2;
const maxNumbers = 16;

/**
 * Reads single numbers, such as the loss, without waiting for the device. They are copied into memory that is used
 * again two steps later. Larger tensors are read at once.
 */
export class StepReader {
  readonly #engine: Engine;
  readonly #memory = new Float32Array(new SharedArrayBuffer(4 * maxNumbers * stepsUnderWay));
  #steps = 0;

  constructor(engine: Engine) {
    this.#engine = engine;
    engine.transfers?.pin(this.#memory);
  }

  readonly read = (handle: Handle, which: number): Reading => {
    const numbers = elementsOf(handle.shape);
    if (numbers !== 1 || handle.dtype !== 'float32' || which >= maxNumbers) return readNow(this.#engine)(handle, which);
    const at = (this.#steps % stepsUnderWay) * maxNumbers + which;
    const data = this.#memory.subarray(at, at + 1);
    return { data, transfer: this.#engine.send(handle, data) };
  };

  /** Call when all events of a step have been given to the device. */
  next(): void {
    this.#steps += 1;
  }

  close(): void {
    this.#engine.transfers?.unpin(this.#memory);
  }
}
