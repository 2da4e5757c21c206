import type { TrainingState } from '../../checkpoint/state.ts';
import { mapTensors } from '../../checkpoint/state-buffer.ts';
import { initializeTensor } from '../../engine/fill.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { StateInitializers } from '../initial-state.ts';

const states = new WeakMap<StateInitializers, TrainingState>();

/** The whole state of step 0, computed once on the calling thread. A worker initializes its state buffer instead. */
export function initialState({ initializers }: { initializers: StateInitializers }): TrainingState {
  if (!states.has(initializers)) {
    const tensors = mapTensors(initializers, ({ name, shape, initialization }) => {
      const data = new Float32Array(elementsOf(shape));
      return { name, shape, data: initialization === 0 ? data : initializeTensor(data, initialization) };
    });
    states.set(initializers, { step: 0, ...tensors });
  }
  return states.get(initializers)!;
}
