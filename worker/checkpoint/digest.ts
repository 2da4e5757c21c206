import { createHash } from 'node:crypto';
import { setImmediate as yieldToEventLoop } from 'node:timers/promises';
import type { StateTensor } from '../graph/saved-model.ts';
import { tensorDigest } from './format.ts';
import type { TrainingState } from './state.ts';

/** States with equal digests are bitwise identical. */
export interface StateDigests {
  /** sha256 of every tensor, in order. */
  tensors: readonly string[];
  /** Covers the step, the position in the data and all tensors. Ranks compare it during rendezvous. */
  state: string;
  /** Covers trainable variables only, without optimizer slots or frozen weights. Shown to users. */
  weights: string;
}

/** Hashes a state. Yields to the event loop between tensors, so that heartbeats continue. */
export async function digestState(state: TrainingState): Promise<StateDigests> {
  const tensors: string[] = [];
  for (const tensor of state.tensors) {
    tensors.push(tensorDigest(tensor));
    await yieldToEventLoop();
  }
  const lines = state.tensors.map((tensor, i) => line(tensor, tensors[i] ?? ''));
  const frozen: string[] = [];
  for (const tensor of state.frozen ?? []) {
    frozen.push(line(tensor, tensorDigest(tensor)));
    await yieldToEventLoop();
  }
  const variable = isVariable(state.tensors);
  return {
    tensors,
    state: sha256([
      `step ${state.step}, sample ${state.samples ?? 0}, skipped ${state.skippedSteps ?? 0}`,
      ...lines,
      ...frozen,
    ]),
    weights: sha256(lines.filter((_, i) => variable(state.tensors[i]?.name ?? ''))),
  };
}

/** Slots are named `<variable>/<slot>`. */
function isVariable(tensors: readonly StateTensor[]): (name: string) => boolean {
  const names = new Set(tensors.map((tensor) => tensor.name));
  return (name) => !names.has(name.slice(0, Math.max(0, name.lastIndexOf('/'))));
}

function line(tensor: StateTensor, digest: string): string {
  return JSON.stringify([tensor.name, tensor.shape, digest]);
}

function sha256(lines: readonly string[]): string {
  return createHash('sha256').update(lines.join('\n')).digest('hex');
}
