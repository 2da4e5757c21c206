import { z } from 'zod';
import { splitHashBits } from '../content-split.ts';

/*
 * A job with `steps: 0` scores every row of its data, except those that its model has trained on. An export records the
 * digest of each source that it has trained on, with the hash below which that source's rows were held out.
 */

export const evaluatedRowsSchema = z.object({
  /**
   * What happens to the rows of each source of `data`:
   * - `all`: they are scored.
   * - `heldOut`: they are split, and those for validation are scored.
   * - `trained`: they are only compared with `validationData`, because the model has trained on them.
   * - `unused`: nothing, because `validationData` is scored.
   */
  uses: z.array(z.enum(['all', 'heldOut', 'trained', 'unused'])),
  /** The `validationSplit` of the sources that are split. */
  size: z.number(),
  note: z.string().optional(),
  warning: z.string().optional(),
});
export type EvaluatedRows = z.output<typeof evaluatedRowsSchema>;

/** What a model records of its training data. It has neither field unless Hayate has trained it. */
interface TrainingRecord {
  trainedData?: Readonly<Record<string, number>> | undefined;
  lowestTrainedHash?: number | undefined;
}

/** Digests the split hashes of a source. The result depends neither on the order of the rows, nor on the tokenizer. */
export function contentDigestOf(splitHashes: Float64Array): string {
  let count = 0;
  let sum = 0;
  for (const hash of splitHashes) {
    if (Number.isNaN(hash)) continue;
    count++;
    // The sum is exact, because it has only one bit more than a hash.
    sum = (sum + hash) % 1;
  }
  return `${count}-${(sum * 2 ** splitHashBits).toString(16)}`;
}

/** @param digests the content digest of each source of `data` */
export function planEvaluatedRows(
  { validationData, validationSplit }: { validationData?: unknown; validationSplit?: number | undefined },
  digests: readonly string[],
  { trainedData, lowestTrainedHash }: TrainingRecord,
): EvaluatedRows {
  if (validationSplit !== undefined) {
    const note = `only the rows that a validationSplit of ${validationSplit} holds out are scored`;
    return { uses: digests.map(() => 'heldOut'), size: validationSplit, note };
  }
  const boundaries = digests.map((digest) => trainedData?.[digest]);
  if (validationData !== undefined)
    return { uses: boundaries.map((boundary) => (boundary === undefined ? 'unused' : 'trained')), size: 0 };

  const splitAt = boundaries.filter((boundary): boundary is number => boundary !== undefined && boundary > 0);
  const planned: EvaluatedRows = {
    uses: boundaries.map((boundary) => (boundary ? 'heldOut' : 'all')),
    size: splitAt.length === 0 ? 0 : Math.min(...splitAt),
  };
  const named = (isMeant: (boundary: number | undefined) => boolean) => {
    const numbers = boundaries.flatMap((boundary, at) => (isMeant(boundary) ? at + 1 : []));
    return digests.length === 1 ? 'this data' : `source ${numbers.join(' and ')}`;
  };
  if (splitAt.length > 0)
    planned.note = `the model has trained on ${named(Boolean)}, so only its held-out rows are scored`;
  if (boundaries.includes(0)) {
    const problem = `the model has trained on all rows of ${named((boundary) => boundary === 0)}`;
    planned.warning = `${problem}, so the metrics may look too good; evaluate it on new rows`;
  }
  if (trainedData === undefined && lowestTrainedHash !== undefined) {
    const problem = 'all rows are scored, because a model of Hayate 0.8 or older does not record its data';
    planned.warning = `${problem}; if it has trained on this data, set validationSplit as in its training, by default 0.1`;
  }
  return planned;
}

/** Adds a job's sources to the record of its earlier stages. A row that any stage has trained on is not held out. */
export function withTrainedData(
  earlier: TrainingRecord['trainedData'],
  digests: readonly string[] | undefined,
  lowestTrainedHash: number | undefined,
): TrainingRecord['trainedData'] {
  if (digests === undefined || lowestTrainedHash === undefined) return earlier;
  const own = digests.map((digest) => [digest, Math.min(lowestTrainedHash, earlier?.[digest] ?? 1)] as const);
  return { ...earlier, ...Object.fromEntries(own) };
}
