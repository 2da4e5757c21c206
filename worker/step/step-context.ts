import type { Engine, Transfer } from '../engine/engine.ts';
import { elementsOf, type Handle, type HostData } from '../engine/tensor.ts';
import type { Graph } from '../graph/graph.ts';
import type { Ledger } from '../memory/ledger.ts';
import type { GradientReducer } from './gradient-reducer.ts';
import type { Weights } from './weights.ts';

export interface StepContext {
  graph: Graph;
  engine: Engine;
  ledger: Ledger;
  optimizer: Pick<Weights, 'update' | 'average' | 'apply' | 'assign' | 'scalarsOf'>;
  constrain: (variable: number, step: number) => void;
  reducer: GradientReducer;
  /** Starts copying a tensor to the host. `which` numbers the copies within a step, starting at 0. */
  reader: (handle: Handle, which: number) => Reading;
  /** Called after each operation. The trainer uses it to poll whether the device has finished the previous step. */
  afterEvent?: () => void;
  seed: number;
  rank: number;
}

/** An asynchronous read from the device. `data` is valid once `transfer` has completed. */
export interface Reading {
  data: HostData;
  transfer: Transfer;
}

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
