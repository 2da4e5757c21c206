import type { Stats, StatsFs } from 'node:fs';
import { type FileHandle, lstat, mkdir, open, readdir, rename, rm, rmdir, statfs } from 'node:fs/promises';
import path from 'node:path';

/** The file system calls that checkpoints need. Passed as an argument, so that tests can simulate a full disk. */
export interface Storage {
  open: (path: string, flags: number, mode?: number) => Promise<FileHandle>;
  lstat: (path: string) => Promise<Stats>;
  mkdir: (path: string) => Promise<unknown>;
  readdir: (path: string) => Promise<string[]>;
  rename: (from: string, to: string) => Promise<void>;
  rm: (path: string, options: { force: true; recursive?: true }) => Promise<void>;
  rmdir: (path: string) => Promise<void>;
  statfs: (path: string) => Promise<Pick<StatsFs, 'blocks' | 'bavail' | 'bsize'>>;
}

export const disk: Storage = { open, lstat, mkdir, readdir, rename, rm, rmdir, statfs };

/** Lists a directory. Returns [] if it does not exist, and throws StorageError on other failures. */
export async function listDirectory(directory: string, storage: Storage): Promise<string[]> {
  try {
    return await storage.readdir(directory);
  } catch (cause) {
    if (codeOf(cause) === 'ENOENT') return [];
    throw storageError(directory, 'look for checkpoints', cause);
  }
}

/**
 * Creates a directory and its missing parents. Node's recursive mkdir loops forever if every mkdir fails with ENOENT,
 * as in /proc, and it hides the real error on a read-only disk.
 */
export async function ensureDirectory(directory: string, storage: Storage): Promise<void> {
  try {
    await mkdirIfMissing(directory, storage);
  } catch (cause) {
    const parent = path.dirname(directory);
    if (codeOf(cause) !== 'ENOENT' || parent === directory) throw cause;
    await ensureDirectory(parent, storage);
    await mkdirIfMissing(directory, storage);
  }
}

async function mkdirIfMissing(directory: string, storage: Storage): Promise<void> {
  try {
    await storage.mkdir(directory);
  } catch (cause) {
    if (codeOf(cause) !== 'EEXIST') throw cause;
    await storage.lstat(`${directory}/.`); // throws if the path is not a directory
  }
}

/** The errno code, such as `ENOENT`. */
export function codeOf(error: unknown): string | undefined {
  return (error as NodeJS.ErrnoException | undefined)?.code;
}

/**
 * - `full`, `failed`: the directory worked before, but can no longer be read or written
 * - `noSpace`: the attempt cannot start until space is freed
 * - `unusable`: the job has never written to the directory, and cannot until the volume or manifest is fixed
 * - `fenced`: a later attempt has taken over
 */
export type StorageErrorCode = 'full' | 'failed' | 'noSpace' | 'unusable' | 'fenced';

/** A directory that cannot be written or read; the message names the directory and the cause. */
export class StorageError extends Error {
  override readonly name = 'StorageError';
  readonly code: StorageErrorCode;
  readonly retryable: boolean;
  constructor(code: StorageErrorCode, message: string, cause?: unknown) {
    super(message, { cause });
    this.code = code;
    this.retryable = code === 'full' || code === 'noSpace';
  }
}

/** Wraps a file system error in a StorageError with advice. */
export function storageError(directory: string, action: string, cause: unknown): StorageError {
  if (cause instanceof StorageError) return cause;
  const code = codeOf(cause);
  const isFull = code === 'ENOSPC' || code === 'EDQUOT';
  const why = isFull ? 'the disk is full' : (code ?? String(cause));
  const message = `could not ${action} in ${directory}: ${why}; ${adviceFor(code)}`;
  return new StorageError(isFull ? 'full' : 'failed', message, cause);
}

function adviceFor(code: string | undefined): string {
  switch (code ?? '') {
    case 'ENOSPC':
    case 'EDQUOT':
      return 'free space there, enlarge the volume, or change checkpoint.directory';
    case 'EEXIST':
    case 'ENOTDIR':
      return 'a path component is not a directory: remove it, or change checkpoint.directory';
    case 'ENOENT':
      return 'it does not exist and cannot be created: change checkpoint.directory';
    case 'EROFS':
      return 'it is read-only: use a writable volume, or change checkpoint.directory';
    case 'EACCES':
    case 'EPERM':
      return `user ${process.getuid?.()} has no write permission: change the permissions, or in a cluster set securityContext.fsGroup in workers.template`;
    default:
      return 'check its permissions, and that its disk is mounted and not read-only';
  }
}
