import { closeSync, constants, existsSync, fstatSync, openSync, readFileSync, realpathSync } from 'node:fs';
import path from 'node:path';
import { formatBytes } from '../format.ts';

export class OutsideFolderError extends Error {
  override readonly name = 'OutsideFolderError';
  readonly code = 'outsideFolder';
  readonly retryable = false;
}

const linkTargetsVariable = 'HAYATE_LINK_TARGETS';

const isBelow = (folder: string, file: string) => `${file}${path.sep}`.startsWith(path.join(folder, path.sep));

/**
 * Returns the real path of a model or dataset file, and checks where its symbolic links lead. The target must be below
 * `folder`, in the Hugging Face cache's `blobs`, or in a directory listed in `HAYATE_LINK_TARGETS`.
 * @param folder the folder that the user specified, which may itself be a link. Default: the file's folder.
 * @throws OutsideFolderError, or the error of the file system if the file does not exist
 */
export function confine(file: string, folder = path.dirname(file)): string {
  const real = realpathSync.native(file);
  const root = realpathSync.native(folder);
  if (isBelow(root, real) || [...cacheBlobs(root), ...linkTargets()].some((each) => isBelow(each, real))) return real;
  const advice = `replace the link with a copy, or if you trust it, add its target to ${linkTargetsVariable}`;
  throw new OutsideFolderError(`${file} is a link to ${real}, which is outside ${folder}; ${advice}`);
}

/**
 * Returns the `blobs` folders of the Hugging Face cache that contains `folder`. The paths are not resolved on purpose.
 * If `blobs` is itself a symbolic link, {@link confine} therefore does not trust the link's target.
 */
function cacheBlobs(folder: string): string[] {
  const [, repository] = /^(.*\/(?:models|datasets)--[^/]+)\/snapshots(?:\/|$)/.exec(folder) ?? [];
  return repository === undefined ? [] : [path.join(repository, 'blobs'), path.join(repository, '../blobs')];
}

function linkTargets(): string[] {
  const folders = (process.env[linkTargetsVariable] ?? '').split(path.delimiter);
  return folders.filter((each) => path.isAbsolute(each) && existsSync(each)).map((each) => realpathSync.native(each));
}

/** Checks a file name from an index file. Throws OutsideFolderError if the path could leave its folder. */
export function checkRelative(name: string): void {
  // The name may become part of a URL, so normalize it like a URL parser: decode dots, drop spaces, treat \ as /.
  const parts = name
    .replace(/%2e/gi, '.')
    .replace(/\s/g, '')
    .split(/[/\\]|%2f|%5c/i);
  if (parts[0] === '' || parts[0]!.includes(':') || parts.includes('..') || /\p{Cc}/u.test(name))
    throw new OutsideFolderError(`it names ${JSON.stringify(name)}, which is not a file below its own folder`);
}

/** Reads a whole file after {@link confine}. Throws unless it is a regular file of at most `maxBytes`. */
export function readConfined(file: string, maxBytes: number, folder = path.dirname(file)): Buffer {
  return readRegularFile(confine(file, folder), maxBytes);
}

/** A faster {@link readConfined} for a file whose directory has already passed {@link confine}. */
export function readListed(file: string, maxBytes: number, folder: string): Buffer {
  try {
    return readRegularFile(file, maxBytes);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ELOOP') throw error;
    return readConfined(file, maxBytes, folder);
  }
}

function readRegularFile(file: string, maxBytes: number): Buffer {
  // Opening a FIFO would block without O_NONBLOCK.
  const descriptor = openSync(file, constants.O_RDONLY | constants.O_NONBLOCK | constants.O_NOFOLLOW);
  try {
    const stats = fstatSync(descriptor);
    if (!stats.isFile()) throw new Error('it is not a regular file');
    if (stats.size > maxBytes) throw new RangeError(`it is larger than ${formatBytes(maxBytes)}`);
    return readFileSync(descriptor);
  } finally {
    closeSync(descriptor);
  }
}
