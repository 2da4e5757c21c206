import { programDirectory } from '../../program/directory.ts';
import { withLocation } from '../../program/error-location.ts';
import { moduleFile } from '../../program/load.ts';
import type { Attempt } from '../attempt.ts';
import type { Group } from '../group/group.ts';
import { WorkerError } from '../termination.ts';

/**
 * Finds two neighboring ranks that get the same batches, although one batch differs from the next. Other pairs of ranks
 * may rightly be equal, if the dataset is smaller than a global batch.
 * @param digests for each rank, those of its first batches
 * @returns the lower of the two ranks
 */
export function rankWithEqualNeighbor(digests: readonly (readonly string[])[]): number | undefined {
  const rank = digests.findIndex((own, at) => new Set(own).size > 1 && own.join() === digests[at + 1]?.join());
  return rank < 0 ? undefined : rank;
}

/**
 * Refuses a batch generator that ignores `rank`. All ranks must call it concurrently.
 * @param firstBatch the digest of this rank's first batch, or an empty text unless the program shards its data itself
 */
export async function requireDistinctBatches(
  { config, compute }: Attempt,
  { member }: Group,
  firstBatch: string,
): Promise<void> {
  if (config.worldSize === 1 || config.training.program.builtin !== undefined) return;
  // Read further batches only on suspicion, because a generator may be slow, or may wait for the first step.
  const firsts = await member.allGather('batches', firstBatch);
  if (!firsts.some((digest, rank) => digest !== '' && digest === firsts[rank + 1])) return;
  const gathered = await member.allGather('batches', (await compute.digestFirstBatches()).join());
  const rank = rankWithEqualNeighbor(gathered.map((digests) => digests.split(',')));
  if (rank === undefined) return;
  const problem = `data yields the same batches on ranks ${rank} and ${rank + 1}, so the job would train on only a part of its samples`;
  const advice =
    'begin at startSample + rank * batchSize and advance by globalBatchSize, or return { numSamples, getItem }, which Hayate shards';
  const module = moduleFile(config.training.program, programDirectory(process.env, process.cwd()));
  const message = withLocation(`${problem}; ${advice}`, new Error(problem), module);
  throw new WorkerError({ class: 'program', reason: 'BadData', message, blamedRank: 0 });
}
