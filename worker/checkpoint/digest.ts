import { createHash } from 'node:crypto';
import type { StateTensor } from '../graph/saved-model.ts';
import { shardDigest } from './format.ts';
import { replicated, sharded } from './shards.ts';
import { countersOf, type TrainingState } from './state.ts';
import { allTensors, withoutSlots } from './state-buffer.ts';
import { runTasks } from './tasks/pool.ts';

/** Returns one string per tensor: the concatenated hexadecimal SHA-256 digests of the tensor's 8 MiB blocks. */
export function digestTensors(tensors: readonly StateTensor[]): Promise<string[]> {
  return runTasks(tensors, () => ({ kind: 'sha256' }));
}

/**
 * Hashes the counters (such as the step) and the unsharded tensors, so that ranks can check that their copies agree.
 * Tensors are hashed with CRC-32, because SHA-256 would take as long as loading the weights. CRC-32 is enough to detect
 * accidental differences.
 */
export async function replicaDigest(state: TrainingState): Promise<string> {
  const tensors = replicated(allTensors(state));
  const checksums = await runTasks(tensors, () => ({ kind: 'crc32' }));
  return sha256([JSON.stringify(countersOf(state)), ...tensors.map((tensor, at) => line(tensor, checksums[at]!))]);
}

export async function digestShards(tensors: readonly StateTensor[]): Promise<string> {
  return shardDigest(sharded(tensors), await digestTensors(sharded(tensors)));
}

/**
 * Returns the digest that is shown to users. It covers the trainable variables, without optimizer slots or frozen
 * weights. With sharded weights, the digest depends on the number of shards. If two ranks hold differing copies of the
 * same shard, they get different digests.
 * @param gather takes this rank's {@link digestShards} of the trained weights, and returns the digests of all ranks
 */
export async function digestWeights(
  { tensors }: TrainingState,
  gather = async (own: string): Promise<readonly string[]> => [own],
): Promise<string> {
  const variables = withoutSlots(tensors);
  const whole = replicated(variables);
  const digests = await digestTensors(whole);
  const weights = sha256(whole.map((tensor, at) => line(tensor, digests[at]!)));
  const shard = sharded(variables)[0]?.shard;
  if (shard === undefined) return weights;
  const own = await digestShards(variables);
  return sha256([weights, ...(await gather(own)).slice(0, shard.count).with(shard.index, own)]);
}

function line(tensor: StateTensor, digest: string): string {
  return JSON.stringify([tensor.name, tensor.shape, digest]);
}

function sha256(lines: readonly string[]): string {
  return createHash('sha256').update(lines.join('\n')).digest('hex');
}
