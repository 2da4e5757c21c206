import { FileSystemStorage, type SystemCalls, systemCalls } from '../file-system.ts';
import type { Storage } from '../storage.ts';

/** A file system with some system calls replaced. */
export function faultyDisk(calls: Partial<SystemCalls>, timeoutMs = 60_000): Storage {
  return new FileSystemStorage({ timeoutMs: () => timeoutMs }, { ...systemCalls, ...calls });
}

export function errno(code: string): Error {
  return Object.assign(new Error(code), { code });
}
