import { elementsOf } from '../../../tensor.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { argsort } from '../stablehlo/control.ts';
import { reshape, scan, sub, sum } from '../stablehlo/ops.ts';
import { oneHotMask } from './indexing.ts';

interface Sorted {
  /** The indices of all token-matrix pairs, sorted by matrix. */
  order: Tensor;
  /** For each matrix, the index in `order` where its token-matrix pairs start. */
  starts: Tensor;
  sizes: Tensor;
}

/**
 * Sorts token-matrix pairs by matrix. Each grouped matmul of a layer calls this function, but the sort runs only once,
 * because identical ops are merged.
 */
export function sortByGroup(groups: Tensor, numGroups: number): Sorted {
  const groupOf = reshape(groups, [elementsOf(groups.shape)]);
  const sizes = sum(oneHotMask(groupOf, numGroups), [0]);
  return { order: argsort(groupOf), starts: sub(scan('sum', sizes, 0), sizes), sizes };
}

export const column = (x: Tensor): Tensor => reshape(x, [...x.shape, 1]);
