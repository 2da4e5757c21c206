import { splitHashBits } from '../content-split.ts';

/*
 * An export records the digest of each source that it has trained on, with the hash below which that source's rows were
 * held out. Unlike the hashes in trained-rows.ts, that record travels with the model.
 */

type TrainedData = Readonly<Record<string, number>> | undefined;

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

/** Adds a job's sources to the record of its earlier stages. A row that any stage has trained on is not held out. */
export function withTrainedData(
  earlier: TrainedData,
  digests: readonly string[] | undefined,
  lowestTrainedHash: number | undefined,
): TrainedData {
  if (digests === undefined || lowestTrainedHash === undefined) return earlier;
  const own = digests.map((digest) => [digest, Math.min(lowestTrainedHash, earlier?.[digest] ?? 1)] as const);
  return { ...earlier, ...Object.fromEntries(own) };
}
