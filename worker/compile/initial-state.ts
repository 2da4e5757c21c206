import type { TrainingState } from '../checkpoint/state.ts';
import { slotNamesOf } from '../engine/updates.ts';
import type { Graph, Variable } from '../graph/graph.ts';
import type { StateTensor } from '../graph/saved-model.ts';
import type { OptimizerOptions } from '../program/define.ts';

/** State at step 0: initial variable values and optimizer slots. */
export function initialState(
  graph: Pick<Graph, 'variables'>,
  initial: readonly Float32Array[],
  optimizer: OptimizerOptions,
): TrainingState {
  const start = optimizer.kind === 'adagrad' ? (optimizer.initialAccumulatorValue ?? 0.1) : 0;
  // Untouched pages of zeros cost neither time nor memory.
  const initialSlot = (length: number) =>
    start === 0 ? new Float32Array(length) : new Float32Array(length).fill(start);
  const tensors = graph.variables.flatMap((variable) => {
    const data = initial[variable.index] as Float32Array;
    return tensorNames(variable, optimizer).map((name, slot): StateTensor => {
      return { name, shape: variable.shape, data: slot === 0 ? data : initialSlot(data.length) };
    });
  });
  return { step: 0, tensors };
}

/**
 * Names of a variable's state tensors. Gradient accumulators are not saved, because they are zero at every checkpoint.
 */
export function tensorNames({ name, kind }: Variable, optimizer: OptimizerOptions): string[] {
  if (kind === 'accumulated') return [];
  return kind === 'averaged' ? [name] : [name, ...slotNamesOf(optimizer).map((slot) => `${name}/${slot}`)];
}
