import type { TensorInfo } from '@tensorflow/tfjs-core';
import type { GroupedLinearAttrs } from '../../../layers/grouped-linear.ts';
import { elementsOf } from '../../tensor.ts';
import type { Device, Inputs, Kernels } from '../device.ts';
import { transpose } from './permute.ts';

/*
 * Each token is routed to k weight matrices. An assignment is one token-matrix pair, given as an index into `groups`.
 * The assignments of each matrix are multiplied in blocks of a fixed size. This keeps the sizes of temporary tensors
 * independent of the routing, which the memory plan requires.
 */

function groupedLinear(
  device: Device,
  { x, weights, groups }: Inputs<'x' | 'weights' | 'groups'>,
  { transposed, sums }: GroupedLinearAttrs,
): TensorInfo {
  const [numGroups, height, width] = weights.shape as [number, number, number];
  const inputs = transposed ? height : width;
  const outputs = transposed ? width : height;
  const { blockRows, blocksByGroup } = assignBlocks(device, groups, numGroups);
  const y = device.compute([...groups.shape.slice(0, sums ? 1 : 2), outputs], (target) => target.fill(0));
  for (const [group, blocks] of blocksByGroup) {
    const matrix = device.compute([1, inputs, outputs], (target) => {
      const source = device.floats(weights).subarray(group * height * width, (group + 1) * height * width);
      if (transposed) target.set(source);
      else transpose(source, { at: 0, rowStride: width }, target, { at: 0, rowStride: height }, height, width);
    });
    for (const block of blocks) {
      const rows = gatherRows(device, x, groups, block, blockRows);
      const product = multiply(device, rows, matrix);
      for (const [row, assignment] of block.entries())
        accumulate(device.floats(product), row, device.floats(y), rowOf(y, groups, assignment), outputs);
      device.release(rows, product);
    }
    device.release(matrix);
  }
  return y;
}

function groupedLinearGrad(
  device: Device,
  { x, dy, groups }: Inputs<'x' | 'dy' | 'groups'>,
  { numGroups }: { numGroups: number },
): TensorInfo {
  const inputs = x.shape.at(-1)!;
  const outputs = dy.shape.at(-1)!;
  const { blockRows, blocksByGroup } = assignBlocks(device, groups, numGroups);
  const gradient = device.compute([numGroups, outputs, inputs], (target) => target.fill(0));
  for (const [group, blocks] of blocksByGroup) {
    for (const block of blocks) {
      const rows = gatherRows(device, x, groups, block, blockRows);
      const dyRows = gatherRows(device, dy, groups, block, blockRows);
      const dyColumns = device.compute([1, outputs, blockRows], (target) => {
        const from = { at: 0, rowStride: outputs };
        transpose(device.floats(dyRows), from, target, { at: 0, rowStride: blockRows }, blockRows, outputs);
      });
      const product = multiply(device, dyColumns, rows);
      if (device.computes) accumulate(device.floats(product), 0, device.floats(gradient), group, outputs * inputs);
      device.release(rows, dyRows, dyColumns, product);
    }
  }
  return gradient;
}

/** Splits each weight matrix's assignments into blocks. A run that computes only shapes gets a single empty block. */
function assignBlocks(device: Device, groups: TensorInfo, numGroups: number) {
  // A block holds half the mean number of assignments per matrix. Each matrix's last block is padded with zeros, and at
  // this block size the padding adds 25 % more rows on average.
  const blockRows = Math.ceil(elementsOf(groups.shape) / numGroups / 2);
  const blocksByGroup = new Map<number, number[][]>();
  if (!device.computes) return { blockRows, blocksByGroup: blocksByGroup.set(0, [[]]) };
  for (const [assignment, group] of device.view(groups).entries()) {
    const blocks = blocksByGroup.get(group) ?? [[]];
    blocksByGroup.set(group, blocks);
    if (blocks.at(-1)!.length === blockRows) blocks.push([]);
    blocks.at(-1)!.push(assignment);
  }
  return { blockRows, blocksByGroup };
}

/** Returns the tensor row of an assignment (a token-matrix pair). A 2D tensor has only one row per token. */
function rowOf({ shape }: TensorInfo, groups: TensorInfo, assignment: number): number {
  return shape.length === 2 ? Math.floor(assignment / groups.shape[1]!) : assignment;
}

/** Returns `[1, blockRows, features]`, padded with zeros. */
function gatherRows(device: Device, x: TensorInfo, groups: TensorInfo, block: number[], blockRows: number) {
  const features = x.shape.at(-1)!;
  return device.compute([1, blockRows, features], (target) => {
    const source = device.floats(x);
    for (const [row, assignment] of block.entries()) {
      const first = rowOf(x, groups, assignment) * features;
      target.set(source.subarray(first, first + features), row * features);
    }
    target.fill(0, block.length * features);
  });
}

function multiply(device: Device, a: TensorInfo, b: TensorInfo): TensorInfo {
  return device.runStock('BatchMatMul', { a, b }, { transposeA: false, transposeB: false }) as TensorInfo;
}

function accumulate(source: Float32Array, from: number, target: Float32Array, to: number, length: number): void {
  for (let at = 0; at < length; at++) target[to * length + at]! += source[from * length + at]!;
}

export const groupedLinears: Kernels = { GroupedLinear: groupedLinear, GroupedLinearGrad: groupedLinearGrad };
