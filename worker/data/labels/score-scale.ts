import { isDeepStrictEqual } from 'node:util';
import { ProgramError } from '../../errors/program-error.ts';
import type { ScoreScale } from '../../program/pretrained.ts';
import type { Head } from './label-readings.ts';

/* Decides whether a regression learns standardized scores, and whether it keeps the base model's head. */

/** The scores of a label, and its number of rows. */
export type Scored = [scores: number[], rows: number];

export interface Scaling {
  /** Set for a regression whose head learns standardized scores. */
  scale?: ScoreScale | undefined;
  /** Set if the base model's head has learned scores of another size. */
  hasNewHead?: true | undefined;
}

/** A head starts near 0, and reaches scores of up to this size within an ordinary job. */
const maxPlainScore = 10;

/**
 * Returns the mean and the deviation of each output, if some scores are too large for a head to reach. A trained head
 * is kept if it has learned scores of about the same size. One of Hayate's is also kept if it reaches the median score,
 * so that a few odd scores do not discard what an earlier stage has learned.
 * @throws ProgramError if the head has no bias to reach the mean with
 */
export function planScaling(outputs: string[], rows: () => IteratorObject<Scored>, head: Head, where: string): Scaling {
  const scaling = scalingOfAllScores(rows, head, where);
  const isSameRegression = head.problemType === 'regression' && isDeepStrictEqual(outputs, head.outputs);
  const keepsHead = scaling.hasNewHead && head.isOwn && isSameRegression && reachesMedians(head, rows);
  return keepsHead ? { ...(head.scale && { scale: head.scale }) } : scaling;
}

function scalingOfAllScores(rows: () => IteratorObject<Scored>, head: Head, where: string): Scaling {
  const isLarge = ([scores]: Scored) => scores.some((score) => Math.abs(score) > maxPlainScore);
  if (!rows().some(isLarge)) return head.scale ? { hasNewHead: true } : {};
  const [[first]] = rows().take(1).toArray() as [Scored];
  const total = rows().reduce((sum, [, count]) => sum + count, 0);
  const meanOf = (valueOf: (scores: number[]) => number) =>
    rows().reduce((sum, [scores, count]) => sum + count * valueOf(scores), 0) / total;
  const means = first.map((_, at) => meanOf((scores) => scores[at]!));
  const deviations = means.map((mean, at) => Math.sqrt(meanOf((scores) => (scores[at]! - mean) ** 2)) || 1);
  // A label that is no number is refused later, with the name of its source.
  if (!means.every(Number.isFinite)) return {};
  const far = means
    .find((mean, at) => !head.hasBias && Math.abs(mean) > maxPlainScore * deviations[at]!)
    ?.toPrecision(4);
  if (far !== undefined) {
    const problem = `${where} has scores that vary little around ${Number(far)}, which a decoder's head cannot reach without a bias`;
    throw new ProgramError('badData', `${problem}; subtract ${Number(far)} from them, and add it to the predictions`);
  }
  const scale = { means: head.hasBias ? means : means.map(() => 0), deviations };
  const isWithinReach = (deviation: number, at: number) => {
    const ratio = head.scale!.deviations[at]! / deviation;
    const distance = Math.abs(head.scale!.means[at]! - scale.means[at]!) / deviation;
    return Math.max(ratio, 1 / ratio, distance) <= maxPlainScore;
  };
  return head.scale && deviations.every(isWithinReach) ? { scale } : { scale, hasNewHead: true };
}

function reachesMedians({ outputs, scale }: Head, rows: () => IteratorObject<Scored>): boolean {
  return outputs.every((_, at) => {
    const scores = Float64Array.from(rows().flatMap(([ofRow, count]) => Array<number>(count).fill(ofRow[at]!)));
    const median = medianOf(scores);
    if (scale === undefined) return Math.abs(median) <= maxPlainScore;
    const deviation = scale.deviations[at]!;
    // Scores that are far smaller than the head's unit, such as stars after prices, would drown in its noise.
    const isResolved = medianOf(scores.map(Math.abs)) >= deviation / maxPlainScore;
    return isResolved && Math.abs(median - scale.means[at]!) <= maxPlainScore * deviation;
  });
}

const medianOf = (values: Float64Array) => values.toSorted()[Math.floor(values.length / 2)]!;
