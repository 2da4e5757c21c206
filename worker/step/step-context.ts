import type { Engine, Transfer } from '../engine/engine.ts';
import type { Handle, HostData } from '../engine/tensor.ts';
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
