import { defaultStorage } from '../../data/storage/open-storage.ts';
import { memoryFile } from '../file.ts';
import { type CheckpointRequirements, loadState } from '../read.ts';
import { allocateState } from '../state-buffer.ts';

/** Loads a checkpoint from memory into a new state buffer. */
export function decodeState(bytes: Uint8Array, requirements: CheckpointRequirements) {
  const initial = allocateState(requirements.initial);
  return loadState({ ...memoryFile(bytes), path: 'checkpoint' }, { ...requirements, initial }, defaultStorage);
}
