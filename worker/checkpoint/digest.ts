import { createHash } from 'node:crypto';
import type { StateTensor } from '../graph/saved-model.ts';
import { shardDigest } from './format.ts';
import { replicated, sharded } from './shards.ts';
import { countersOf, type TrainingState } from './state.ts';
import { allTensors, withoutSlots } from './state-buffer.ts';
import { runTasks } from './tasks/pool.ts';

/** States with equal digests are bitwise identical. */
export interface StateDigests {
  /** One digest per tensor, from {@link digestTensors}. The frozen weights come last. */
  tensors: readonly string[];
  /** Covers all tensors and the training counters, such as the step. */
  state: string;
  /** Covers trainable variables only, without optimizer slots or frozen weights. Shown to users. */
  weights: string;
}

/** Returns one string per tensor: the concatenated hexadecimal SHA-256 digests of the tensor's 8 MiB blocks. */
export function digestTensors(tensors: readonly StateTensor[]): Promise<string[]> {
  return runTasks(tensors, () => ({ kind: 'sha256' }));
}

export async function digestState(state: TrainingState): Promise<StateDigests> {
  const all = allTensors(state);
  const tensors = await digestTensors(all);
  const lines = all.map((tensor, i) => line(tensor, tensors[i] ?? ''));
  const variables = new Set(withoutSlots(state.tensors));
  return {
    tensors,
    state: sha256([JSON.stringify(countersOf(state)), ...lines]),
    weights: sha256(lines.filter((_, i) => variables.has(all[i] as StateTensor))),
  };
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
 * Computes {@link StateDigests.weights} without hashing the rest of the state. With sharded weights, the digest depends
 * on the number of shards. If two ranks hold differing copies of the same shard, they get different digests.
 * @param gather takes this rank's {@link digestShards} of the trained weights, and returns the digests of all ranks
 */
export async function digestWeights(
  { step, tensors }: TrainingState,
  gather = async (own: string): Promise<readonly string[]> => [own],
): Promise<string> {
  const variables = withoutSlots(tensors);
  const { weights } = await digestState({ step, tensors: replicated(variables) });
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
