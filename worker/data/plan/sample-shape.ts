import { mayReturnNanWithMask } from '../../engine/attention-choice.ts';
import type { Corpus } from '../corpus/corpus.ts';
import { chooseMaxDocuments, chooseSequenceLength, countSamples, planPairs } from '../corpus/packing.ts';
import { hasPairs, requestOf, rowLengthsOf } from '../corpus/samples.ts';
import { type Length, totalSteps } from '../epochs.ts';
import type { KeptPlan, TextShape } from './data-plan.ts';
import type { Part, Parts } from './parts.ts';

/* Chooses how long the samples of a built-in program are, and how many rows they hold, if the user has not. */

export interface ShapeSettings {
  /** The user's `sequenceLength`. */
  sequenceLength: number | undefined;
  contextLength: number;
  /** The length at which a classifier cuts its texts. Undefined for other programs, which cut no row by default. */
  cutLength?: number;
  /** By default, rows are packed too, but not so tightly that a job has too few steps. */
  packing: boolean | undefined;
  length: Length | undefined;
  /** Whether even a few very long rows raise the length, as in an evaluation of a whole file. */
  keepsOutliers?: boolean;
}

type Limits = Pick<TextShape, 'usualLength' | 'cutsRows' | 'sequenceLength' | 'maxLength'>;
type SampleShape = Limits & Pick<TextShape, 'maxDocuments' | 'trainingDocuments'>;
type Source = { corpus: Corpus };

/** The usual lengths. Plain text has a lower one than other rows, as it can be cut anywhere. */
export const usualLengths = { text: 1024, rows: 4096 };

/** Returns the limits of the length, and the `sequenceLength` that the rows need without packing. */
export function planLength(settings: ShapeSettings, corpora: readonly Corpus[], kept: KeptPlan): Limits {
  const { sequenceLength: given, cutLength } = settings;
  if (given !== undefined) return { usualLength: given, cutsRows: true, sequenceLength: given };
  // Each side of a pair is a sequence of its own, so the sample may be twice as long as the context.
  const contextLength = Math.min((corpora.some(hasPairs) ? 2 : 1) * settings.contextLength, kept.maxLength ?? Infinity);
  const isText = corpora.every(({ formats }) => formats.join() === 'text');
  const { usualLength = Math.min(usualLengths[isText ? 'text' : 'rows'], contextLength, cutLength ?? Infinity) } = kept;
  const { cutsRows = cutLength !== undefined } = kept;
  const longest = cutsRows
    ? undefined
    : longestToFit(corpora.map(rowLengthsOf), usualLength, contextLength, settings.keepsOutliers ? 0 : maxOutlierShare);
  const sequenceLength =
    longest === undefined
      ? Math.min(usualLength, roundedUp(Math.max(...corpora.map(longestOf))))
      : Math.min(contextLength, roundedUp(longest));
  return { usualLength, ...(contextLength < Infinity && { maxLength: contextLength }), cutsRows, sequenceLength };
}

/**
 * Chooses one shape for all sources. A job that resumes keeps its length unless a new row needs more, and its packing
 * unless its rows have changed.
 * @param needed the result of {@link planLength}
 * @param partsAt returns the sources of each split, for samples of a given length
 */
export function planShape(
  { packing, length }: ShapeSettings,
  needed: Limits,
  partsAt: (sequenceLength: number) => Parts<Source>,
  kept: KeptPlan & { hasSameRows: boolean },
): SampleShape {
  const request = ({ source: { corpus }, includes }: Part<Source>, sequenceLength: number, maxDocuments?: number) =>
    requestOf(corpus, { sequenceLength, maxDocuments, includes, neverCuts: !needed.cutsRows });
  const keepsLength =
    kept.sequenceLength !== undefined && (kept.hasSameRows || kept.sequenceLength >= needed.sequenceLength);
  let sequenceLength = keepsLength ? kept.sequenceLength! : needed.sequenceLength;
  const { training, validation } = partsAt(sequenceLength);
  if (packing === false) return { ...needed, sequenceLength, maxDocuments: null, trainingDocuments: null };

  const largest = training.reduce((most, part) =>
    tokensOf(part.source.corpus) > tokensOf(most.source.corpus) ? part : most,
  );
  // A sample of `dpo` is one pair.
  const isOnePair = hasPairs(largest.source.corpus) && !largest.source.corpus.isScored;
  if (!keepsLength && !isOnePair) {
    const maxLength = Math.max(needed.usualLength, sequenceLength);
    sequenceLength = chooseSequenceLength(largest.source.corpus, request(largest, sequenceLength), maxLength);
  }
  const chooseLimit = () => {
    const limits = (hasPairs(largest.source.corpus) ? [...training, ...validation] : training).map((part) =>
      isOnePair
        ? planPairs(part.source.corpus, request(part, sequenceLength)).maxDocuments
        : (chooseMaxDocuments(part.source.corpus, request(part, sequenceLength)) ?? Infinity),
    );
    if (Math.max(...limits) < Infinity) return Math.max(...limits);
    return largest.source.corpus.isScored ? roomyLimit(largest.source.corpus, sequenceLength) : null;
  };
  const { maxDocuments = chooseLimit() } = kept.hasSameRows ? kept : {};

  // With plain text or weights, the number of steps does not follow from the rows.
  const hasOnlyRows = training.every(
    ({ source: { corpus }, weight }) => !corpus.formats.includes('text') && weight === undefined,
  );
  const mayLoosen = packing === undefined && hasOnlyRows && length !== undefined;
  const samplesWith = (limit: number) =>
    training.reduce((sum, part) => sum + countSamples(part.source.corpus, request(part, sequenceLength, limit)), 0);
  const loosen = () => (mayLoosen ? looserPacking(length, maxDocuments ?? sequenceLength, samplesWith) : undefined);
  const { trainingDocuments = loosen() ?? null } = kept.hasSameRows ? kept : {};
  return { ...needed, sequenceLength, maxDocuments, trainingDocuments };
}

/** A model that scores rows has an output for each, and so needs a limit. Twice the mean leaves little padding. */
function roomyLimit({ ends }: Corpus, sequenceLength: number): number {
  const tokens = ends.reduce((sum, end, at) => sum + Math.min(end - (ends[at - 1] ?? 0), sequenceLength), 0);
  return Math.ceil((2 * sequenceLength) / (tokens / ends.length));
}

const tokensOf = ({ ends }: Corpus) => ends.at(-1) ?? 0;

/** The length of the longest sequence or preference pair. */
function longestOf(corpus: Corpus): number {
  const { ends } = corpus;
  if (hasPairs(corpus)) return rowLengthsOf(corpus).reduce((most, length) => Math.max(most, length), 0);
  return ends.reduce((most, end, at) => Math.max(most, end - (ends[at - 1] ?? 0) - 1), 0);
}

/** Rounds a length up to suit tensor cores and cuDNN. */
function roundedUp(longest: number): number {
  const multiple = longest > 256 ? 64 : 8;
  const length = multiple * Math.max(1, Math.ceil(longest / multiple));
  return mayReturnNanWithMask(length) ? length + multiple : length;
}

/** Up to this share of the rows may be left out, because a single long row can multiply a job's memory. */
const maxOutlierShare = 0.01;

/**
 * Returns the length of the longest row that a job trains by default, if that exceeds `usualLength`. Longer rows are
 * left out, because a cut chat loses its answer, and the two sides of a cut pair can be equal.
 * @param sources for each source, the length that each row needs, or 0 if the row needs none
 */
function longestToFit(
  sources: readonly Uint32Array[],
  usualLength: number,
  contextLength: number,
  outlierShare: number,
) {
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
  return longest > 0 && (longRows > outlierShare * rows || losesSource) ? longest : undefined;
}

/** A job with this many steps has enough to learn from, however tightly its rows are packed. */
const enoughSteps = 100;
/** A job with fewer steps keeps more than one in this many of the steps that it would have without packing. */
const maxStepsFactor = 3;

/**
 * Returns the most rows per sample that leave a job enough steps, or undefined if `tightest` does so already.
 * @param samplesWith counts the training samples for a limit on the rows per sample
 */
function looserPacking(length: Length, tightest: number, samplesWith: (limit: number) => number) {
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
