import { createHash } from 'node:crypto';
import { basename } from 'node:path';
import { crc32 } from 'node:zlib';

/*
 * Dataset functions such as `imageFolder` register the files that they open here, for the fingerprint of the data. The
 * result of a program's `data` is not enough, since the program may wrap, split or concatenate datasets.
 */

/** Dataset functions register `files` and `tokenizer`. The built-in text programs also register each split's `rows`. */
type Kind = 'files' | 'tokenizer' | 'rows';

/** The inputs that this thread has opened. Undefined on threads that compute no fingerprint. */
let opened: { kind: Kind; describe: () => unknown }[] | undefined;

/** @param describe returns JSON that changes with the input, but not with its location. It is called at most once. */
export function registerInput(kind: Kind, describe: () => unknown): void {
  opened?.push({ kind, describe });
}

export function startRegistering(): void {
  opened = [];
}

export function stopRegistering(): void {
  opened = undefined;
}

/** Removes the inputs of a kind, and returns their digest. Empty if there are none. The order does not matter. */
export function takeInputs(kind: Kind): string {
  const taken = opened?.filter((input) => input.kind === kind) ?? [];
  opened = opened?.filter((input) => input.kind !== kind);
  try {
    return taken.length === 0 ? '' : digestOf([...new Set(taken.map(({ describe }) => digestOf(describe())))].sort());
  } catch {
    return ''; // Training reports unreadable files.
  }
}

/** A short digest of JSON. It detects accidents, not attacks. */
export function digestOf(value: unknown): string {
  return createHash('sha256')
    .update(JSON.stringify([value]))
    .digest('hex')
    .slice(0, 12);
}

/** The last part of a path or URL. A URL's query is dropped, because it may hold a signature that expires. */
export const nameOf = (location: string): string => basename(location.split('?')[0]!);

/** At most `count` evenly spaced indices below `length`, with the first and the last. */
export function spread(length: number, count: number): number[] {
  const taken = Math.min(length, count);
  return Array.from({ length: taken }, (_, at) => Math.round((at * (length - 1)) / Math.max(1, taken - 1)));
}

const blockBytes = 64 << 10;
const maxBlocks = 2048;

/** The length and CRC of an array. Above 128 MiB, the CRC covers evenly spaced blocks. */
export function checksumOf({ buffer, byteOffset, byteLength }: ArrayBufferView): [bytes: number, crc: number] {
  const bytes = new Uint8Array(buffer, byteOffset, byteLength);
  const blocks = spread(Math.ceil(byteLength / blockBytes), maxBlocks);
  const crc = blocks.reduce((sum, at) => crc32(bytes.subarray(at * blockBytes, (at + 1) * blockBytes), sum), 0);
  return [byteLength, crc];
}
