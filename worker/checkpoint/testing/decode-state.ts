import { defaultStorage } from '../../io/storage/open-storage.ts';
import { memoryFile } from '../file.ts';
import { type CheckpointRequirements, loadState } from '../read.ts';
import { allocateState } from '../state-buffer.ts';

/** Loads a checkpoint from memory into a new state buffer. */
export async function decodeState(bytes: Uint8Array, requirements: CheckpointRequirements) {
  const initial = allocateState(requirements.initial);
  const read = await loadState(
    { ...memoryFile(bytes), path: 'checkpoint' },
    { ...requirements, initial },
    defaultStorage,
  );
  return read.ok ? { ...read, value: read.value.state } : read;
}
