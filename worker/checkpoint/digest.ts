import { createHash } from 'node:crypto';
import type { StateTensor } from '../graph/saved-model.ts';
import { countersOf, type TrainingState } from './state.ts';
import { allTensors, withoutSlots } from './state-buffer.ts';
import { runTasks } from './tasks/pool.ts';

/** States with equal digests are bitwise identical. */
export interface StateDigests {
  /** sha256 of every tensor, in order. The frozen weights come last. */
  tensors: readonly string[];
  /** Covers the counters and all tensors. Ranks compare it during rendezvous. */
  state: string;
  /** Covers trainable variables only, without optimizer slots or frozen weights. Shown to users. */
  weights: string;
}

/** sha256 of each tensor's bytes, in hexadecimal. */
export function digestTensors(tensors: readonly StateTensor[]): Promise<string[]> {
  return runTasks(tensors, () => ({ kind: 'sha256' }));
}

export async function digestState(state: TrainingState): Promise<StateDigests> {
  const all = allTensors(state);
  const tensors = await digestTensors(all);
  const lines = all.map((tensor, i) => line(tensor, tensors[i] ?? ''));
  const variables = new Set(withoutSlots(state.tensors));
  return {
    tensors,
    state: sha256([JSON.stringify(countersOf(state)), ...lines]),
    weights: sha256(lines.filter((_, i) => variables.has(all[i] as StateTensor))),
  };
}

/** {@link StateDigests.weights}, without hashing the rest of the state. */
export async function digestWeights({ step, tensors }: TrainingState): Promise<string> {
  return (await digestState({ step, tensors: withoutSlots(tensors) })).weights;
}

function line(tensor: StateTensor, digest: string): string {
  return JSON.stringify([tensor.name, tensor.shape, digest]);
}

function sha256(lines: readonly string[]): string {
  return createHash('sha256').update(lines.join('\n')).digest('hex');
}
