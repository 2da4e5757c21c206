import { type Length, totalSteps } from '../data/epochs.ts';
import type { ShorterLength } from '../graph/example.ts';

/* Chooses how long the samples of a built-in program are, and how many rows they hold, if the user has not. */

/** Up to this share of the rows may be left out, because a single long row can multiply a job's memory. */
const maxOutlierShare = 0.01;

/**
 * Returns the length of the longest row that a job trains by default, if that exceeds `usualLength`. Longer rows are
 * left out, because a cut chat loses its answer, and the two sides of a cut pair can be equal.
 * @param sources for each source, the length that each row needs, or 0 if the row needs none
 */
export function longestToFit(sources: readonly Uint32Array[], usualLength: number, contextLength: number) {
  let rows = 0;
  let longRows = 0;
  let longest = 0;
  let losesSource = false;
  for (const lengths of sources) {
    const long = lengths.filter((length) => length > usualLength);
    const count = lengths.reduce((sum, length) => sum + Number(length > 0), 0);
    rows += count;
    longRows += long.length;
    longest = long.reduce((most, length) => (length > contextLength ? most : Math.max(most, length)), longest);
    // A small source of long rows is in the mixture on purpose.
    losesSource ||= long.length > count / 2;
  }
  return longest > 0 && (longRows > maxOutlierShare * rows || losesSource) ? longest : undefined;
}

/** Lists the powers of two, and the lengths halfway between them, from `minLength` to below `sequenceLength`. */
export function shorterLengthsOf(sources: readonly Uint32Array[], minLength: number, sequenceLength: number) {
  const rowsOfLength = new Uint32Array(sequenceLength + 1);
  for (const lengths of sources) for (const length of lengths) rowsOfLength[Math.min(length, sequenceLength)]!++;
  const shorter: ShorterLength[] = [];
  for (let power = 16; power < sequenceLength; power *= 2) {
    for (const length of [power, 1.5 * power].filter((each) => each >= minLength && each < sequenceLength))
      shorter.push({ sequenceLength: length, cutRows: rowsOfLength.subarray(length + 1).reduce((a, b) => a + b) });
  }
  return shorter;
}

/** A job with this many steps has enough to learn from, however tightly its rows are packed. */
const enoughSteps = 100;
/** A job with fewer steps keeps more than one in this many of the steps that it would have without packing. */
const maxStepsFactor = 3;

/**
 * Returns the most rows per sample that leave a job enough steps, or undefined if `tightest` does so already.
 * @param samplesWith counts the training samples for a limit on the rows per sample
 */
export function looserPacking(length: Length, tightest: number, samplesWith: (limit: number) => number) {
  if (length.steps !== undefined) return undefined;
  const stepsWith = (limit: number) => totalSteps(length, samplesWith(limit));
  const tightSteps = stepsWith(tightest);
  if (tightSteps >= enoughSteps) return undefined;
  const minSteps = Math.min(enoughSteps, Math.floor(stepsWith(1) / maxStepsFactor) + 1);
  if (tightSteps >= minSteps) return undefined;
  let limit = 1;
  for (let tooTight = tightest; tooTight - limit > 1; ) {
    const middle = Math.floor((limit + tooTight) / 2);
    if (stepsWith(middle) >= minSteps) limit = middle;
    else tooTight = middle;
  }
  return limit;
}
