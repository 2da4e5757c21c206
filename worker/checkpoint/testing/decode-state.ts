import { defaultStorage } from '../../io/storage/open-storage.ts';
import { memoryFile } from '../../io/storage/readable-file.ts';
import type { Decoded } from '../format.ts';
import { modelMismatch } from '../read.ts';
import { countersOf, type TrainingState } from '../state.ts';
import { allocateState, type StateLayout } from '../state-buffer.ts';
import { loadTensors, openTensors, readLayout } from '../tensor-file.ts';

/** Loads the trained tensors of a checkpoint from memory into a new state buffer. */
export async function decodeState(bytes: Uint8Array, expected: StateLayout): Promise<Decoded<TrainingState>> {
  const file = { ...memoryFile(bytes), path: 'checkpoint' };
  const layout = await readLayout(file);
  if (!layout.ok) return layout;
  const state = allocateState(expected);
  const reason =
    modelMismatch(layout.value, state) ??
    (await loadTensors(openTensors(file, layout.value, defaultStorage), state.tensors));
  return reason === undefined ? { ok: true, value: { ...state, ...countersOf(layout.value) } } : { ok: false, reason };
}
