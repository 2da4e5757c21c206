import { closeSync, openSync, readSync } from 'node:fs';
import { CommandError } from './command-error.ts';
import type { ManifestFile } from './manifest.ts';

/** Kubernetes stores objects of up to 1.5 MiB, so this leaves room for several jobs and their ConfigMaps. */
const maxManifestBytes = 4 << 20;

/** The byte order mark is kept, because the parser treats it as kubectl does. */
const utf8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

const problems: Record<string, string> = {
  ENOENT: 'does not exist',
  EISDIR: 'is a directory; specify manifest files',
  ERR_ENCODING_INVALID_ENCODED_DATA: 'is not valid UTF-8; save it as UTF-8',
};

/** @throws CommandError if the file is unreadable, too large or not in UTF-8 */
export function readManifestFile(path: string): ManifestFile {
  try {
    const bytes = readStart(path, maxManifestBytes + 1);
    if (bytes.length <= maxManifestBytes) return { path, text: utf8.decode(bytes) };
  } catch (error) {
    const { code, message } = error as NodeJS.ErrnoException;
    throw new CommandError('BadInput', `${path} ${problems[code ?? ''] ?? message}`, error);
  }
  const problem = `${path} exceeds ${maxManifestBytes >> 20} MiB, the limit of a manifest`;
  throw new CommandError('BadInput', `${problem}; keep data in its own file, and name that file in the manifest`);
}

/** Reads without asking for the file's size, which a pipe does not have. */
function readStart(path: string, maxBytes: number): Uint8Array {
  const bytes = new Uint8Array(maxBytes);
  const descriptor = openSync(path, 'r');
  try {
    let filled = 0;
    for (let count = -1; count !== 0 && filled < maxBytes; filled += count)
      count = readSync(descriptor, bytes.subarray(filled));
    return bytes.subarray(0, filled);
  } finally {
    closeSync(descriptor);
  }
}
