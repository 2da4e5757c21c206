import { createHash } from 'node:crypto';
import type { StateTensor } from '../graph/saved-model.ts';
import { shardDigest } from './format.ts';
import { replicated, sharded } from './shards.ts';
import { countersOf, type TrainingState } from './state.ts';
import { allTensors, withoutSlots } from './state-buffer.ts';
import { runTasks } from './tasks/pool.ts';

/** States with equal digests are bitwise identical. */
export interface StateDigests {
  /** See {@link digestTensors}. The frozen weights come last. */
  tensors: readonly string[];
  /** Covers the counters and all tensors. */
  state: string;
  /** Covers trainable variables only, without optimizer slots or frozen weights. Shown to users. */
  weights: string;
}

/** For each tensor, the sha256 of each of its blocks, in hexadecimal and concatenated. */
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
 * A digest that is equal on ranks with the same counters and replicated tensors. It uses CRC-32, since it only has to
 * detect accidents, and SHA-256 would take as long as loading the weights.
 */
export async function replicaDigest(state: TrainingState): Promise<string> {
  const tensors = replicated(allTensors(state));
  const checksums = await runTasks(tensors, () => ({ kind: 'crc32' }));
  return sha256([JSON.stringify(countersOf(state)), ...tensors.map((tensor, at) => line(tensor, checksums[at]!))]);
}

/** The digest of the sharded tensors among `tensors`. See {@link shardDigest}. */
export async function digestShards(tensors: readonly StateTensor[]): Promise<string> {
  return shardDigest(sharded(tensors), await digestTensors(sharded(tensors)));
}

/**
 * Computes {@link StateDigests.weights} without hashing the rest of the state. With sharded weights, the digest depends
 * on the number of shards. A rank whose shards differ from their replicas on other ranks gets a different digest.
 * @param gather takes this rank's {@link digestShards} of the trained weights, and returns those of all ranks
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
