import { maxReplicas } from '@hayate/crds/workers.ts';

/** Few users can get more GPUs than this, unless their job already has that many. */
const maxUsualRanks = 256;

/**
 * The largest world size worth advising. Sharding does not shrink the activations, so a job whose activations nearly
 * fill the budget would fit only on thousands of ranks. Such a job needs another remedy.
 */
export function maxAdvisedRanks({ worldSize, ranksPerPod }: { worldSize: number; ranksPerPod: number }): number {
  return Math.min(Math.max(maxUsualRanks, 2 * worldSize), maxReplicas * ranksPerPod);
}

/**
 * Finds the smallest world size up to `maxRanks` whose peak memory fits the budget, if any. A world size of more than
 * one pod must be a multiple of `ranksPerPod`. With 2 or more ranks, the peak is nearly linear in 1 / ranks. The search
 * therefore interpolates between the world sizes that it has measured, which needs fewer calls to `peakAt`.
 */
export async function smallestWorldSize(
  peakAt: (worldSize: number) => Promise<number>,
  { ranksPerPod, budgetBytes, maxRanks }: { ranksPerPod: number; budgetBytes: number; maxRanks: number },
): Promise<number | undefined> {
  if ((await peakAt(1)) <= budgetBytes) return 1;
  const sizes = Array.from({ length: maxRanks - 1 }, (_, at) => at + 2).filter(
    (size) => size < ranksPerPod || size % ranksPerPod === 0,
  );
  const measure = async (at: number) => ({ at, inverse: 1 / sizes[at]!, bytes: await peakAt(sizes[at]!) });
  let exceeds = await measure(0);
  if (exceeds.bytes <= budgetBytes) return sizes[0];
  let fits = await measure(sizes.length - 1);
  if (fits.bytes > budgetBytes) return undefined;
  while (fits.at - exceeds.at > 1) {
    const slope = (exceeds.bytes - fits.bytes) / (exceeds.inverse - fits.inverse);
    const inverse = fits.inverse + (budgetBytes - fits.bytes) / slope;
    const guess = sizes.findLastIndex((size) => 1 / size > inverse) + 1;
    const measured = await measure(Math.max(exceeds.at + 1, Math.min(fits.at - 1, guess)));
    if (measured.bytes <= budgetBytes) fits = measured;
    else exceeds = measured;
  }
  return sizes[fits.at];
}
