import { StorageError } from '../storage/storage-error.ts';

/** A healthy storage is assumed to be at least this fast. */
const minBytesPerSecond = 20e6;
/** float32 weights and the two slots of Adam. */
const bytesPerParameter = 12;

/** How long a checkpoint may take before it is overdue. */
export function overdueAfterMs(timeoutSeconds: number, parameters: number): number {
  return 1000 * (timeoutSeconds / 4 + (bytesPerParameter * parameters) / minBytesPerSecond);
}

/** Calls `onOverdue` if a write is late or the storage fails. Training does not wait for it, and would not notice. */
export async function watchWrite<T>(write: Promise<T>, limitMs: number, onOverdue: () => void): Promise<T> {
  const timer = setTimeout(onOverdue, limitMs);
  try {
    return await write;
  } catch (error) {
    if (error instanceof StorageError) onOverdue();
    throw error;
  } finally {
    clearTimeout(timer);
  }
}
