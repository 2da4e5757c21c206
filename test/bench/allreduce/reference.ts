import { type SumTree, sumTree } from '../../../worker/communication/schedule/tree.ts';
import { contribute } from './local-gradient.ts';

/**
 * The result that every rank must match bitwise: the local gradients summed in the order of schedule/tree.ts, rounded
 * to float32 after each addition.
 */
export function referenceSum(worldSize: number, step: number, bucket: number, elements: number): Float32Array {
  const parts = Array.from({ length: worldSize }, (_, rank) => {
    const part = new Float32Array(elements);
    contribute(part, rank, step, bucket);
    return part;
  });
  return treeSum(parts);
}

/** Adds the local gradients of all ranks in the order of schedule/tree.ts. */
export function treeSum(parts: readonly Float32Array[]): Float32Array {
  const evaluate = (tree: SumTree): Float32Array => {
    if (typeof tree === 'number') return parts[tree]!;
    const [left, right] = [evaluate(tree[0]), evaluate(tree[1])];
    return left.map((value, i) => Math.fround(value + right[i]!));
  };
  return evaluate(sumTree(parts.length));
}
