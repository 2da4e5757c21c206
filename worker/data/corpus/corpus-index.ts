import { createHash } from 'node:crypto';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { splitHashBits } from '../content-split.ts';
import type { DataFile } from '../files/files.ts';
import type { SkippedSample } from '../sample-error.ts';
import type { RowFormat, TextFormat } from './documents.ts';
import { type EncodedRow, type EncodeSettings, firstLabelOf } from './encode.ts';
import { type CorpusIndex, sequenceKinds } from './packing.ts';

/* What a corpus records about its rows beside their tokens, and how that is laid out in memory and in the cache. */

export interface Description {
  formats: TextFormat[];
  hasChats: boolean;
  /** Whether the model gives each text one set of scores, as a classifier or a reward model does. */
  isScored: boolean;
  /**
   * Whether rows have a prompt column that is trained as plain text, without the chat template. False if most of these
   * prompts have a special token in their own text, because the user has then applied the template already.
   */
  hasPlainPrompts: boolean;
  /** The number of rows, not counting corrupt rows. */
  numRows: number;
  /** The names of the columns and keys that are in the rows but do not affect the tokens. */
  unused: string[];
  /** The number of rows with each remark, such as `with an empty answer`. */
  remarks: Record<string, number>;
  /** CRC-32 of the tokens, the sequences' lengths and the labels. */
  checksum: number;
  /** The distinct labels of a classification corpus. Each row's last token holds an index into this list. */
  labels: string[];
  /** For each of `labels`, the number of its rows, and the highest of their split hashes. */
  labelStatistics: { rows: number; highestHash: number }[];
  /** The distinct lists of classes that the files name in their metadata. A class need not have a row. */
  classLists: string[][];
  skipped: SkippedSample[];
}

export interface RowHashes {
  /** For each row, 53 bits of a hash of its tokens and labels, or 0 if the row has no tokens. */
  rowHashes: Float64Array;
  /** For each row, the hash of its text that decides its validation split, or NaN if the row has no tokens. */
  splitHashes: Float64Array;
  /** For each row, a hash like that in `splitHashes` that also covers the system messages. */
  systemHashes: Float64Array;
  /** For each preference pair, the hash of its prompt, or NaN if the pair has no tokens. Empty for other formats. */
  promptHashes: Float64Array;
}

export interface RowScores {
  /** For each row of a scored corpus, its label as a number, or its margin. Empty for other corpora. */
  scores: Float32Array;
}

export interface CorpusRequest {
  files: readonly DataFile[];
  tokenizer: Tokenizer;
  settings: EncodeSettings;
  columns: RowFormat;
}

/**
 * How many numbers the index stores for each sequence. They are the sequence's length, the position of its first label,
 * its row, its kind, the two halves of each of the row's four hashes, and the bits of the row's score.
 */
const indexFields = 13;

export function joined(parts: readonly Uint32Array[], Memory: new (bytes: number) => ArrayBufferLike): Uint32Array {
  const all = new Uint32Array(new Memory(parts.reduce((sum, part) => sum + part.byteLength, 0)));
  let filled = 0;
  for (const part of parts) {
    all.set(part, filled);
    filled += part.length;
  }
  return all;
}

export function indexOf(
  entries: Uint32Array,
  { numRows, formats, isScored }: Description,
): CorpusIndex & RowHashes & RowScores {
  const count = entries.length / indexFields;
  const field = (offset: number) => {
    const values = new Uint32Array(new SharedArrayBuffer(4 * count));
    for (let at = 0; at < count; at++) values[at] = entries[indexFields * at + offset]!;
    return values;
  };
  const ends = new Float64Array(new SharedArrayBuffer(8 * count));
  for (let at = 0; at < count; at++) ends[at] = (ends[at - 1] ?? 0) + entries[indexFields * at]!;
  const rowHashes = new Float64Array(new SharedArrayBuffer(8 * numRows));
  const splitHashes = new Float64Array(new SharedArrayBuffer(8 * numRows)).fill(Number.NaN);
  const systemHashes = new Float64Array(new SharedArrayBuffer(8 * numRows)).fill(Number.NaN);
  const hasPairs = formats.includes('preference');
  const promptHashes = new Float64Array(new SharedArrayBuffer(hasPairs ? 8 * numRows : 0)).fill(Number.NaN);
  const scoreBits = new Uint32Array(new SharedArrayBuffer(isScored ? 4 * numRows : 0));
  const joinHalves = (at: number) => entries[at]! * 2 ** 32 + entries[at + 1]!;
  for (let at = 0; at < entries.length; at += indexFields) {
    const row = entries[at + 2]!;
    rowHashes[row] = joinHalves(at + 4);
    if (entries[at] === 0) continue;
    splitHashes[row] = joinHalves(at + 6) / 2 ** splitHashBits;
    systemHashes[row] = joinHalves(at + 8) / 2 ** splitHashBits;
    if (isScored) scoreBits[row] = entries[at + 12]!;
    if (hasPairs) promptHashes[row] = joinHalves(at + 10) / 2 ** splitHashBits;
  }
  return {
    ends,
    firstLabels: field(1),
    rows: field(2),
    kinds: field(3),
    rowHashes,
    splitHashes,
    systemHashes,
    promptHashes,
    scores: new Float32Array(scoreBits.buffer),
  };
}

/** Returns the high and the low half of the row's entries in each of the {@link RowHashes}. */
export function hashOf(
  { sequences, splitHash, systemHash = splitHash, promptHash = 0 }: EncodedRow,
  label = '',
): number[] {
  const hash = createHash('sha256').update(label);
  for (const tokens of sequences) hash.update(Uint32Array.of(tokens.length)).update(tokens);
  const digest = hash.digest();
  const halvesOf = (bits: number) => [Math.floor(bits / 2 ** 32), bits % 2 ** 32];
  const textHalves = [splitHash, systemHash, promptHash].flatMap((fraction) => halvesOf(fraction * 2 ** splitHashBits));
  return [digest.readUInt32LE(0) >>> 11, digest.readUInt32LE(4), ...textHalves];
}

export function indexEntries(
  { sequences, rejected, score = 0 }: EncodedRow,
  row: number,
  format: TextFormat,
  hash: number[],
): number[] {
  const kind = format === 'text' ? sequenceKinds.text : sequenceKinds.answers;
  const kindAt = (at: number) => (at < sequences.length - rejected ? kind : sequenceKinds.rejected);
  // A classifier's text may be cut anywhere, so its first token counts as a label.
  const firstLabel = (tokens: Uint32Array) =>
    format === 'classification' ? Math.min(1, tokens.length - 1) : firstLabelOf(tokens);
  const [scoreBits] = new Uint32Array(Float32Array.of(score).buffer);
  return sequences.flatMap((tokens, at) => [tokens.length, firstLabel(tokens), row, kindAt(at), ...hash, scoreBits!]);
}
