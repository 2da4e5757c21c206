import type { Engine, Transfer } from '../engine/engine.ts';
import type { Handle, HostData } from '../engine/tensor.ts';
import type { Graph } from '../graph/graph.ts';
import type { Ledger } from '../memory/ledger.ts';
import type { GradientReducer } from './gradient-reducer.ts';
import type { Weights } from './weights.ts';

/** The state that a step operates on. */
export interface StepContext {
  graph: Graph;
  engine: Engine;
  ledger: Ledger;
  /** Applies reduced or local gradients to the variables. */
  optimizer: Pick<Weights, 'update' | 'average' | 'apply' | 'assign' | 'scalarsOf'>;
  /** Applies a variable's weight constraint after its update. */
  constrain: (variable: number, step: number) => void;
  reducer: GradientReducer;
  /** Copies a value to the host. `which` is the index of the read within the step. */
  reader: (handle: Handle, which: number) => Reading;
  /** Called after each event, since any event may have blocked the thread for a while. */
  afterEvent?: () => void;
  /** Whether waits count as exposed communication. They do in training steps, but not in validation or the prologue. */
  timesWaits?: boolean;
  seed: number;
  rank: number;
}

/** An asynchronous read from the device. `data` is valid once `transfer` has completed. */
export interface Reading {
  data: HostData;
  transfer: Transfer;
}
