const maxSize = 2 ** 20;
/** If an estimate is within this fraction of the last measured size, it is accepted without another measurement. */
const trustedRange = 0.2;

/**
 * Estimates the largest size, such as a number of layers, whose peak memory is within the budget. Returns 0 if no size
 * fits. Each call of `peakOf` traces the model, which is slow. Peak memory is nearly linear in the size, so the search
 * interpolates, which needs fewer calls than bisection.
 * @param baseBytes the memory that does not depend on the size
 */
export async function largestSize(
  peakOf: (size: number) => Promise<number>,
  { firstSize, baseBytes, budgetBytes }: { firstSize: number; baseBytes: number; budgetBytes: number },
): Promise<number> {
  let fits = 0;
  let exceeds = maxSize + 1;
  let previous = { size: 0, bytes: baseBytes };
  for (let size = firstSize; ; ) {
    const bytes = await peakOf(size);
    if (bytes <= budgetBytes) fits = size;
    else exceeds = size;
    if (exceeds - fits <= 1 || bytes === Infinity) return fits;
    const slope = (bytes - previous.bytes) / (size - previous.size);
    const guess = slope > 0 ? size + (budgetBytes - bytes) / slope : Math.min(4 * size, (fits + exceeds) / 2);
    // Always measure the first guess, because it comes from a slope that is too steep. That slope counts the memory of
    // the weight gradients as if it grew with the size.
    if (previous.size > 0 && Math.abs(guess - size) <= trustedRange * size)
      return Math.max(fits, Math.min(exceeds - 1, Math.floor(guess)));
    previous = { size, bytes };
    size = Math.max(fits + 1, Math.min(exceeds - 1, Math.floor(guess)));
  }
}
