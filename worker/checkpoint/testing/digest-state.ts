import { hash } from 'node:crypto';
import { digestTensors, digestWeights } from '../digest.ts';
import { countersOf, type TrainingState } from '../state.ts';
import { allTensors } from '../state-buffer.ts';

/** States with equal digests are bitwise identical. */
interface StateDigests {
  /** One digest per tensor, from {@link digestTensors}. The frozen weights come last. */
  tensors: readonly string[];
  /** Covers all tensors and the training counters, such as the step. */
  state: string;
  /** See {@link digestWeights}. */
  weights: string;
}

export async function digestState(state: TrainingState): Promise<StateDigests> {
  const all = allTensors(state);
  const tensors = await digestTensors(all);
  const specs = all.map(({ name, shape }) => [name, shape]);
  return {
    tensors,
    state: hash('sha256', JSON.stringify([countersOf(state), specs, tensors])),
    weights: await digestWeights(state),
  };
}
