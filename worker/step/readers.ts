import type { Engine } from '../engine/engine.ts';
import { elementsOf, type Handle } from '../engine/tensor.ts';
import type { Reading, StepContext } from './step-context.ts';

export function readNow(engine: Engine): StepContext['reader'] {
  return (handle): Reading => ({ data: engine.read(handle), transfer: 0 });
}

/** Number of passes that may have reads in flight. */
const maxPassesInFlight = 2;
const maxNumbers = 16;

/**
 * Reads scalars such as the loss asynchronously, into memory that is reused two passes later. Larger tensors are read
 * synchronously.
 */
export class StepReader {
  readonly #engine: Engine;
  readonly #memory = new Float32Array(new SharedArrayBuffer(4 * maxNumbers * maxPassesInFlight));
  #passes = 0;

  constructor(engine: Engine) {
    this.#engine = engine;
  }

  readonly read = (handle: Handle, which: number): Reading => {
    const numbers = elementsOf(handle.shape);
    if (numbers !== 1 || handle.dtype !== 'float32' || which >= maxNumbers) return readNow(this.#engine)(handle, which);
    const at = (this.#passes % maxPassesInFlight) * maxNumbers + which;
    const data = this.#memory.subarray(at, at + 1);
    return { data, transfer: this.#engine.send(handle, data) };
  };

  /** Advances to the next pass. Call it before the pass enqueues its operations. */
  next(): void {
    this.#passes += 1;
  }
}
