/*
 * Recomputation across segments. The backward pass needs what each forward segment has returned, at least the input of
 * the next segment. A replayed segment drops its results, and runs again shortly before the backward pass needs them.
 * It is the same executable with the same inputs and random keys, so dropout masks and the routing of experts repeat.
 *
 * Replayed segments form groups, and the segment after each group keeps its results. The groups shrink towards the end
 * of the model, where more of those kept results are in memory. With one more forward pass, n kept results thus serve
 * about n² / 2 segments (Griewank and Walther, 2000, "Revolve").
 */

/** A bisection of the memory for kept results ends at this fraction of the memory without replays. */
const resolution = 2 ** -16;

/**
 * Chooses the forward segments to run twice, as few as the level allows.
 * @param resultBytes the size of each forward segment's results
 * @param level from 0 for no replays to 1 for the least memory. Memory falls about linearly in between.
 * @returns for each kept segment that follows a group, the segments of that group
 */
export function planReplays(resultBytes: readonly number[], level: number): Map<number, number[]> {
  if (level === 0) return new Map();
  const totalBytes = resultBytes.reduce((sum, bytes) => sum + bytes, 0);
  let tooFewBytes = 0;
  let leastBytes = totalBytes;
  while (leastBytes - tooFewBytes > resolution * totalBytes) {
    const bytes = (tooFewBytes + leastBytes) / 2;
    if (groupsWithin(resultBytes, bytes)) leastBytes = bytes;
    else tooFewBytes = bytes;
  }
  // With segments of different sizes, the greedy choice may fail for a limit although it succeeds for a lower one.
  const limitBytes = leastBytes + (1 - level) * (totalBytes - leastBytes);
  return groupsWithin(resultBytes, limitBytes) ?? groupsWithin(resultBytes, leastBytes)!;
}

/** Makes each group as long as `limitBytes` allows. Undefined if the results do not fit even so. */
function groupsWithin(resultBytes: readonly number[], limitBytes: number): Map<number, number[]> | undefined {
  const groups = new Map<number, number[]>();
  let laterBytes = resultBytes.reduce((sum, bytes) => sum + bytes, 0);
  let keptBytes = 0;
  let group: number[] = [];
  let groupBytes = 0;
  for (const [segment, bytes] of resultBytes.entries()) {
    const restFits = keptBytes + laterBytes <= limitBytes;
    const isLast = segment === resultBytes.length - 1;
    laterBytes -= bytes;
    if (!restFits && !isLast && keptBytes + groupBytes + bytes <= limitBytes) {
      group.push(segment);
      groupBytes += bytes;
      continue;
    }
    if (group.length > 0) groups.set(segment, group);
    keptBytes += bytes;
    group = [];
    groupBytes = 0;
  }
  return keptBytes <= limitBytes ? groups : undefined;
}
