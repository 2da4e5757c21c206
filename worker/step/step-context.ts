import type { Engine } from '../engine/engine.ts';
import type { Handle, HostData } from '../engine/tensor.ts';
import type { Transfer } from '../engine/transfers.ts';
import type { Graph } from '../graph/graph.ts';
import type { Ledger } from '../memory/ledger.ts';
import type { GradientReducer } from './gradient-reducer.ts';
import type { Weights } from './weights.ts';

/** Everything that a step works on. */
export interface StepContext {
  graph: Graph;
  engine: Engine;
  ledger: Ledger;
  /** Takes sums and local gradients into the variables. */
  optimizer: Pick<Weights, 'update' | 'average' | 'apply' | 'assign'>;
  /** Holds an updated variable to its constraint. */
  constrain: (variable: number, step: number) => void;
  /** Adds gradients over the ranks. */
  sums: GradientReducer;
  /** Reads a value for the host. `which` counts the reads of a step. */
  reader: (handle: Handle, which: number) => Reading;
  seed: number;
  rank: number;
}

/** Numbers on their way from the device: `data` is valid once the engine says that `transfer` has arrived. */
export interface Reading {
  data: HostData;
  transfer: Transfer;
}
