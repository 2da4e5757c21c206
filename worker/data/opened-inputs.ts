import { hash } from 'node:crypto';
import { basename } from 'node:path';
import { crc32 } from 'node:zlib';

/*
 * Dataset functions such as `imageFolder` register each file that they open here. The registered files go into the data
 * fingerprint, a hash that identifies the job's data. Registration is needed because programs wrap, split and
 * concatenate datasets, so the final dataset may not reveal its files.
 */

/**
 * The kind of a registered input. `rows` stands for the rows selected for one split, such as the validation split. Only
 * the built-in fine-tuning programs register `rows`.
 */
type Kind = 'files' | 'tokenizer' | 'rows';

/** The inputs that this thread has opened. Undefined on threads that compute no fingerprint. */
let opened: { kind: Kind; describe: () => unknown }[] | undefined;

/** @param describe returns JSON that depends on the input's content, but not its path. It is called at most once. */
export function registerInput(kind: Kind, describe: () => unknown): void {
  opened?.push({ kind, describe });
}

export function startRegistering(): void {
  opened = [];
}

export function stopRegistering(): void {
  opened = undefined;
}

/** Unregisters all inputs of a kind, and returns an order-independent digest of them, or '' if there are none. */
export function takeInputs(kind: Kind): string {
  const taken = opened?.filter((input) => input.kind === kind) ?? [];
  opened = opened?.filter((input) => input.kind !== kind);
  try {
    return taken.length === 0 ? '' : digestOf([...new Set(taken.map(({ describe }) => digestOf(describe())))].sort());
  } catch {
    return ''; // Training reports unreadable files.
  }
}

/** A short digest of a JSON value. It detects accidental changes, but is too short to be secure. */
export function digestOf(value: unknown): string {
  return hash('sha256', JSON.stringify([value])).slice(0, 12);
}

/** The last part of a path or URL. A URL's query is dropped, because it may hold a signature that expires. */
export const nameOf = (location: string): string => basename(location.split('?')[0]!);

/** Returns at most `count` evenly spaced indices from 0 to `length - 1`, including both ends. */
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
