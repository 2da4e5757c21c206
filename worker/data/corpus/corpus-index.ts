import { createHash } from 'node:crypto';
import type { Tokenizer } from '../../program/tokenizer.ts';
import type { NumberSpellings } from '../files/decimal-commas.ts';
import type { DataFile } from '../files/files.ts';
import { anyScore, type LabelTable } from '../labels/label-table.ts';
import type { SkippedSample } from '../sample-error.ts';
import type { Layout, SourceOptions, TextFormat } from './documents.ts';
import { type EncodedRow, type EncodeSettings, firstLabelOf } from './encode.ts';
import { type CorpusIndex, sequenceKinds } from './packing.ts';

/* What a corpus records about its rows beside their tokens, and how that is laid out in memory and in the cache. */

export interface Description extends Layout, Pick<LabelTable, 'labels' | 'classLists'> {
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
  /** A file whose unused column `label` has only true and false, so that it may mark the rows to train. */
  fileWithFlags?: string | undefined;
  /** A column that is trained as reasoning, although the user has not named it, and the model has no place for it. */
  unaskedColumn?: string | undefined;
  /** Two labels that spell one number differently. */
  twins?: [string, string] | undefined;
  /** How each file with semicolons writes its scores or margins. */
  numbers: NumberSpellings[];
  /** The number of rows with each remark, such as `with an empty answer`. */
  remarks: Record<string, number>;
  /** CRC-32 of the tokens, the sequences' lengths and the labels. */
  checksum: number;
  skipped: SkippedSample[];
}

/** Each array has a value for each row. */
export interface RowIndex extends Pick<LabelTable, 'labelIds' | 'splitHashes'> {
  /** 53 bits of a hash of the row's tokens and labels, or 0 if the row has no tokens. */
  rowHashes: Float64Array;
  /** A hash like that in `splitHashes` that also covers the system messages. */
  systemHashes: Float64Array;
  /** The hash of a preference pair's prompt, or NaN if the pair has no tokens. Empty for other formats. */
  promptHashes: Float64Array;
  /** The label as a number, or a pair's margin. Empty unless the corpus is scored. */
  scores: Float32Array;
  /** The index of the row's file, and its `offset` in `fileRows`. With these, a row can be read again. */
  fileIndices: Uint32Array;
  offsets: Uint32Array;
  /** The row's place for users: its index in its file, and its line, or 0 if the file has no lines. */
  rowsInFile: Uint32Array;
  lines: Uint32Array;
}

export interface CorpusRequest {
  files: readonly DataFile[];
  tokenizer: Tokenizer;
  settings: EncodeSettings;
  options: SourceOptions;
}

/**
 * The index has an entry of this many 32-bit words for each sequence. Seven are integers: the sequence's length, the
 * position of its first label, its kind, its row, and the row's label, file and offset. The row's score follows as a
 * float32, then its four hashes as float64, and then its index in its file and its line.
 */
const entryWords = 18;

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
  words: Uint32Array,
  { numRows, formats, isScored, labels }: Description,
): CorpusIndex & RowIndex {
  const count = words.length / entryWords;
  const floats = new Float32Array(words.buffer, words.byteOffset, words.length);
  const doubles = new Float64Array(words.buffer, words.byteOffset, words.length / 2);
  const integers = (length: number) => new Uint32Array(new SharedArrayBuffer(4 * length));
  const numbers = (length: number, initial: number) =>
    new Float64Array(new SharedArrayBuffer(8 * length)).fill(initial);
  const index = {
    ends: numbers(count, 0),
    firstLabels: integers(count),
    kinds: integers(count),
    rows: integers(count),
    labelIds: integers(labels.length > 0 ? numRows : 0),
    fileIndices: integers(numRows),
    offsets: integers(numRows),
    rowsInFile: integers(numRows),
    lines: integers(numRows),
    scores: new Float32Array(integers(isScored ? numRows : 0).buffer),
    rowHashes: numbers(numRows, 0),
    splitHashes: numbers(numRows, Number.NaN),
    systemHashes: numbers(numRows, Number.NaN),
    promptHashes: numbers(formats.includes('preference') ? numRows : 0, Number.NaN),
  };
  // An empty typed array ignores what is written to it.
  for (let at = 0, word = 0; at < count; at++, word += entryWords) {
    const row = words[word + 3]!;
    index.ends[at] = (index.ends[at - 1] ?? 0) + words[word]!;
    index.firstLabels[at] = words[word + 1]!;
    index.kinds[at] = words[word + 2]!;
    index.rows[at] = row;
    index.labelIds[row] = words[word + 4]!;
    index.fileIndices[row] = words[word + 5]!;
    index.offsets[row] = words[word + 6]!;
    index.rowsInFile[row] = words[word + 16]!;
    index.lines[row] = words[word + 17]!;
    index.rowHashes[row] = doubles[word / 2 + 4]!;
    if (words[word] === 0) continue;
    index.scores[row] = floats[word + 7]!;
    index.splitHashes[row] = doubles[word / 2 + 5]!;
    index.systemHashes[row] = doubles[word / 2 + 6]!;
    index.promptHashes[row] = doubles[word / 2 + 7]!;
  }
  return index;
}

/** Hashes a row's tokens with the name of its class, its score or its margin. Checkpoints store a digest of these. */
export function rowHashOf({ sequences, label, score = 0 }: EncodedRow): number {
  const hasScore = label === undefined ? score !== 0 : label === anyScore;
  const hash = createHash('sha256').update(hasScore ? String(score) : (label ?? ''));
  for (const tokens of sequences) hash.update(Uint32Array.of(tokens.length)).update(tokens);
  const digest = hash.digest();
  return (digest.readUInt32LE(0) >>> 11) * 2 ** 32 + digest.readUInt32LE(4);
}

export function indexEntries(
  { sequences, rejected, score = 0, splitHash, systemHash = splitHash, promptHash = 0 }: EncodedRow,
  format: TextFormat,
  { row, rowHash, labelId, fileIndex }: Record<'row' | 'rowHash' | 'labelId' | 'fileIndex', number>,
  { offset, index, line = 0 }: { offset: number; index: number; line?: number },
): Uint32Array {
  const words = new Uint32Array(entryWords * sequences.length);
  for (const [at, tokens] of sequences.entries()) {
    const usualKind = format === 'text' ? sequenceKinds.text : sequenceKinds.answers;
    const kind = at < sequences.length - rejected ? usualKind : sequenceKinds.rejected;
    // A classifier's text may be cut anywhere, so its first token counts as a label.
    const firstLabel = format === 'classification' ? Math.min(1, tokens.length - 1) : firstLabelOf(tokens);
    entry.integers.set([tokens.length, firstLabel, kind, row, labelId, fileIndex, offset]);
    entry.floats[7] = score;
    entry.doubles.set([rowHash, splitHash, systemHash, promptHash], 4);
    entry.integers.set([index, line], 16);
    words.set(entry.integers, at * entryWords);
  }
  return words;
}

const entryBytes = new ArrayBuffer(4 * entryWords);
/** Views of one entry, which {@link indexEntries} reuses. */
const entry = {
  integers: new Uint32Array(entryBytes),
  floats: new Float32Array(entryBytes),
  doubles: new Float64Array(entryBytes),
};
