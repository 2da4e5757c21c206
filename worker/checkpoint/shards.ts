import { shardElements } from '../communication/schedule/sharding.ts';
import { elementsOf } from '../engine/tensor.ts';
import type { Shard, TensorSpec } from '../graph/saved-model.ts';

/*
 * Defines which elements of the state a rank holds. A tensor is either replicated, or flattened and cut into equal
 * shards. On one rank, all sharded trainable tensors have the same shard index and count. All sharded frozen weights
 * also share one index and count. In host memory and in files, a shard has no padding.
 */

/** The elements from `first` up to, but excluding, `end` of a flattened tensor. */
export interface ElementRange {
  first: number;
  end: number;
}

export const wholeTensor: Shard = { index: 0, count: 1 };

export function rangeOf({ shape, shard = wholeTensor }: Omit<TensorSpec, 'name'>): ElementRange {
  const elements = elementsOf(shape);
  const at = (index: number) => Math.min(elements, index * shardElements(elements, shard.count));
  return { first: at(shard.index), end: at(shard.index + 1) };
}

export function heldElements(tensor: Omit<TensorSpec, 'name'>): number {
  const { first, end } = rangeOf(tensor);
  return end - first;
}

export function sharded<T extends TensorSpec>(tensors: readonly T[]): T[] {
  return tensors.filter(({ shard }) => shard !== undefined);
}

export function replicated<T extends TensorSpec>(tensors: readonly T[]): T[] {
  return tensors.filter(({ shard }) => shard === undefined);
}

/** Returns the intersection of two ranges. If they do not overlap, the result has `end` <= `first`. */
export function overlap(a: ElementRange, b: ElementRange): ElementRange {
  return { first: Math.max(a.first, b.first), end: Math.min(a.end, b.end) };
}

/** The indices of the shards that have elements of `range`. */
export function shardsOverlapping(shape: readonly number[], count: number, { first, end }: ElementRange): number[] {
  if (first >= end) return [];
  const length = shardElements(elementsOf(shape), count);
  const lowest = Math.floor(first / length);
  return Array.from({ length: Math.ceil(end / length) - lowest }, (_, at) => lowest + at);
}
