import { FileSystemStorage } from './file-system.ts';
import type { Storage, StorageOptions } from './storage.ts';

export function openStorage(options: StorageOptions): Storage {
  return new FileSystemStorage(options);
}

/** For callers without a job's configuration. Usable on any thread. */
export const defaultStorage = openStorage({ timeoutMs: () => 30_000 });
