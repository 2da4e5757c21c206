import { type ContentSplit, planSplit, sortedHashes, splitHashBits } from '../content-split.ts';
import type { RowIndex } from '../corpus/corpus-index.ts';
import { isClass, type LabelTable } from '../labels/label-table.ts';

export type Split = 'training' | 'validation';

/**
 * - `byRow`: each row is held out by its own hash.
 * - `byGroup`: related rows share a split, as {@link groupedHashes} says.
 * - `byClass`: like `byGroup`, and each class keeps a row for training.
 */
export type SplitRule = 'byRow' | 'byGroup' | 'byClass';

/** The rows of `data`, divided into training and validation. Threads can share it. */
export interface Division extends ContentSplit {
  /** For each source, the hashes that have decided. */
  hashes: Float64Array[];
  /** The result of `sortedHashes` for all sources. */
  sorted: Float64Array;
}

/**
 * @param size the expected fraction of validation rows, their number, or 0 for none
 * @throws ProgramError if there are too few distinct rows
 */
export function divide(tables: readonly LabelTable[], size: number, rule: SplitRule, noun: 'row' | 'image'): Division {
  const hashes = tables.map(({ splitHashes }) => splitHashes);
  const sorted = sortedHashes(hashes);
  const highest = new Map<string, number>();
  // Only a class needs a row in the training split. Lists of labels and scores may all differ.
  const keepsClasses = rule === 'byClass' && tables.every(({ labels }) => labels.every(isClass));
  for (const { labels, labelIds, splitHashes } of keepsClasses ? tables : []) {
    for (const [row, id] of labelIds.entries())
      if (splitHashes[row]! > (highest.get(labels[id]!) ?? -1)) highest.set(labels[id]!, splitHashes[row]!);
  }
  return { ...planSplit(sorted, size, noun, [...highest.values()]), hashes, sorted };
}

export const splitOf = ({ lowestTrainedHash, keptHashes }: ContentSplit, hash: number): Split =>
  hash < lowestTrainedHash && !keptHashes?.has(hash) ? 'validation' : 'training';

type Source = Pick<RowIndex, 'splitHashes' | 'systemHashes' | 'promptHashes'>;

/**
 * Returns the hashes by which the rows of each source are split. A row has its own split hash, with two exceptions:
 *
 * - Chats that differ only in their system messages get hashes that cover these messages. Their input is probably
 *   there, and all rows with one answer would otherwise be held out together.
 * - Pairs with one prompt get the hash of one of them, so that no trained prompt is validated. It is not the hash of
 *   the prompt, because a lone pair must keep the hash of its chat, which an earlier stage has held out too.
 */
export function groupedHashes(sources: readonly Source[]): Float64Array[] {
  const grouped = sources.map(({ splitHashes }) => {
    const hashes = new Float64Array(new SharedArrayBuffer(splitHashes.byteLength));
    hashes.set(splitHashes);
    return hashes;
  });
  const forEachRow = (visit: (source: Source, hashes: Float64Array, row: number) => void) => {
    for (const [at, hashes] of grouped.entries())
      for (let row = 0; row < hashes.length; row++) if (!Number.isNaN(hashes[row])) visit(sources[at]!, hashes, row);
  };

  const hasSystems = sources.some(({ splitHashes, systemHashes }) =>
    splitHashes.some((hash, row) => !Object.is(hash, systemHashes[row])),
  );
  if (hasSystems) {
    const repeated = repeatedAmong(grouped);
    const firstSystems = new Map<number, number>();
    const colliding = new Set<number>();
    forEachRow(({ systemHashes }, hashes, row) => {
      const hash = hashes[row]!;
      if (repeated.has(hash) && !firstSystems.has(hash)) firstSystems.set(hash, systemHashes[row]!);
      else if (repeated.has(hash) && firstSystems.get(hash) !== systemHashes[row]) colliding.add(hash);
    });
    forEachRow(({ systemHashes }, hashes, row) => {
      if (colliding.has(hashes[row]!)) hashes[row] = systemHashes[row]!;
    });
  }

  const sharedPrompts = repeatedAmong(sources.map(({ promptHashes }) => promptHashes));
  // If all pairs have the same prompt, there is no other prompt to validate on.
  const isShared = (prompt: number) => Number.isNaN(prompt) || sharedPrompts.has(prompt);
  const hasOnePrompt = sharedPrompts.size === 1 && sources.every(({ promptHashes }) => promptHashes.every(isShared));
  if (sharedPrompts.size === 0 || hasOnePrompt) return grouped;
  const chosen = new Map<number, number>();
  forEachRow(({ promptHashes }, hashes, row) => {
    const prompt = promptHashes[row]!;
    const before = chosen.get(prompt);
    if (sharedPrompts.has(prompt) && (before === undefined || lotOf(hashes[row]!) < lotOf(before)))
      chosen.set(prompt, hashes[row]!);
  });
  forEachRow(({ promptHashes }, hashes, row) => (hashes[row] = chosen.get(promptHashes[row]!) ?? hashes[row]!));
  return grouped;
}

/**
 * The lower half of a hash's bits, which picks a group's hash whatever the order of the rows. The lowest hash itself
 * would hold out far more than the requested share.
 */
const lotOf = (hash: number) => (hash * 2 ** (splitHashBits / 2)) % 1;

/** Sorts instead of counting in a map, which would take ten times the memory. */
function repeatedAmong(parts: readonly Float64Array[]): Set<number> {
  return new Set(sortedHashes(parts).filter((hash, at, all) => hash === all[at - 1]));
}
