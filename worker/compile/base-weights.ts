import { heldElements, replicated, sharded } from '../checkpoint/shards.ts';
import { floatsIn, type StateLayout, specOf } from '../checkpoint/state-buffer.ts';
import { shardElements } from '../communication/schedule/sharding.ts';
import { elementsOf } from '../engine/tensor.ts';
import type { HostTensor, SavedModel, TensorSpec } from '../graph/saved-model.ts';
import { frozenBaseWeights, isWorthReferring } from '../models/hugging-face/base-model.ts';

/*
 * A checkpoint may refer to the base model's frozen weights instead of storing them. These weights are loaded from the
 * base model's files straight to the device. They are loaded in rounds, and each round fills one staging buffer.
 */

/** A frozen weight, or this rank's shard of it, with the type that it has on the device. */
export interface BaseWeight extends TensorSpec {
  isBfloat16: boolean;
}

/** The names of the weights that a new job will read from its base model instead of storing them in checkpoints. */
export function expectedBaseWeights({ pretrained }: SavedModel, layout: StateLayout): Set<string> {
  if (pretrained === undefined || !isWorthReferring(pretrained, layout)) return new Set();
  return new Set(frozenBaseWeights(pretrained, layout).map(({ name }) => name));
}

/** The bytes loaded per round: enough to keep eight threads busy, and to make the waits between rounds negligible. */
const roundBytes = 64 << 20;

/** A weight's size in the staging buffer. It is the same on all ranks, and a multiple of 4. */
export function stagedBytes({ shape, shard, isBfloat16 }: BaseWeight): number {
  const elements = shard === undefined ? elementsOf(shape) : shardElements(elementsOf(shape), shard.count);
  return 4 * (isBfloat16 ? Math.ceil(elements / 2) : elements);
}

/**
 * Divides the weights into rounds, identically on all ranks. A round never mixes replicated and sharded weights. A
 * weight that is larger than `maxBytes` gets its own round.
 */
export function planRounds(weights: readonly BaseWeight[], maxBytes = roundBytes): BaseWeight[][] {
  return [replicated(weights), sharded(weights)].flatMap((ofKind) => {
    const rounds: BaseWeight[][] = [];
    let bytes = Infinity;
    for (const weight of ofKind) {
      bytes += stagedBytes(weight);
      if (bytes > maxBytes) {
        rounds.push([]);
        bytes = stagedBytes(weight);
      }
      rounds[rounds.length - 1]!.push(weight);
    }
    return rounds;
  });
}

export function stagingBytes(rounds: readonly BaseWeight[][]): number {
  return Math.max(0, ...rounds.map((round) => round.reduce((sum, weight) => sum + stagedBytes(weight), 0)));
}

export function stagedIn(staging: SharedArrayBuffer, round: readonly BaseWeight[]): HostTensor[] {
  let offset = 0;
  return round.map((weight) => {
    const data = floatsIn(staging, offset, heldElements(weight), weight.isBfloat16);
    offset += stagedBytes(weight);
    return { ...specOf(weight), data };
  });
}
