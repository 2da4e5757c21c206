import type { ShardWriters } from '../../checkpoint/shard-files.ts';
import { StorageError } from '../../io/storage/storage-error.ts';

export type WriteOutcome = { file: string } | { problem: string };

const channel = 'skippable';
/** The values of a save are digests or empty, so none of them begins with this. */
const problemPrefix = '!';

class PeerProblem extends Error {}

/**
 * Runs a save that all ranks give up together if the storage fails for one of them. All its all-gathers share one
 * channel, so a rank that has failed can answer the next one with its problem, whichever that is.
 * @param writers undefined if the state is not sharded. Otherwise all ranks must call this function concurrently.
 * @throws any other error of `write`, and StorageError if a later attempt has begun
 */
export async function writeOrSkip(
  writers: ShardWriters | undefined,
  write: (writers: ShardWriters | undefined) => Promise<string>,
): Promise<WriteOutcome> {
  const allGather = async (_channel: string, value: string) => {
    const values = (await writers?.allGather(channel, value)) ?? [];
    const problem = values.find((each) => each.startsWith(problemPrefix));
    if (problem !== undefined) throw new PeerProblem(problem.slice(problemPrefix.length));
    return values;
  };
  try {
    const file = await write(writers && { ...writers, allGather });
    await allGather(channel, '');
    return { file };
  } catch (error) {
    if (error instanceof PeerProblem) return { problem: error.message };
    if (!(error instanceof StorageError) || error.code === 'fenced') throw error;
    await writers?.allGather(channel, `${problemPrefix}${error.message}`);
    return { problem: error.message };
  }
}
