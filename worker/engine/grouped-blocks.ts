import type { KernelCall } from './kernel-call.ts';
import { elementsOf } from './tensor.ts';

/*
 * How XLA's grouped matmul cuts its rows into blocks of a static size. Each block has the rows of only one group.
 * Larger blocks need fewer copies of weights, but waste more rows on padding.
 */

const aligned = (size: number, rows: number) => Math.min(rows, 16 * Math.ceil(size / 16));

/** The blocks on a GPU. Each group has one block that reads its matrix in place. Extra blocks need a copy of it. */
export interface GpuBlocking {
  blockRows: number;
  /** The number of extra blocks that suffices for any routing, so that no row is dropped. */
  maxExtraBlocks: number;
}

/** The smallest block. With fewer rows, copying a block's matrix would take longer than multiplying by it. */
const minGpuBlockRows = 256;

/** Sizes blocks at half the mean group. A GPU multiplies even unused blocks, so it computes 1.5 times the rows. */
export function gpuBlocking(rows: number, numGroups: number): GpuBlocking {
  const blockRows = aligned(Math.max(rows / numGroups / 2, minGpuBlockRows), rows);
  // The most extra blocks are needed if all rows go to one group, which leaves the other groups' first blocks empty.
  return { blockRows, maxExtraBlocks: Math.max(1, Math.floor((rows - 1) / blockRows)) };
}

/** The size of a large block relative to the mean group. With balanced routing, each group then fits one block. */
const cpuCapacityFactor = 1.0625;

/** A CPU cuts each group into as many large blocks as it fills, and uses small blocks for the remaining rows. */
export function cpuBlockRows(rows: number, numGroups: number): { large: number; small: number } {
  const large = aligned((cpuCapacityFactor * rows) / numGroups, rows);
  return { large, small: aligned(large / 4, rows) };
}

/** A GroupedLinear or its GroupedLinearGrad. */
export interface GroupedMatMul {
  /** The number of tokens times k, where k is the number of groups per token. */
  rows: number;
  numGroups: number;
  /** The height and width of a group's matrix. */
  features: readonly [number, number];
  /** The size of a row of `x`. */
  inputFeatures: number;
  isGradient: boolean;
}

/** Describes a grouped matmul or its gradient. Returns undefined for other kernels. */
export function groupedMatMulOf(
  { kernel, inputs, outputs }: KernelCall,
  shapeOf: (id: number) => readonly number[],
): GroupedMatMul | undefined {
  if (!kernel.startsWith('GroupedLinear')) return undefined;
  const isGradient = kernel === 'GroupedLinearGrad';
  const [numGroups, height, width] = shapeOf((isGradient ? outputs[0] : inputs['weights']) as number) as number[];
  const rows = elementsOf(shapeOf(inputs['groups'] as number));
  const inputFeatures = shapeOf(inputs['x'] as number).at(-1)!;
  return { rows, numGroups: numGroups!, features: [height!, width!], inputFeatures, isGradient };
}

/** What the lowering of a grouped matmul computes and stores. */
export interface BlockedWork {
  /** Multiply-accumulates, including padding. On a CPU, this assumes a balanced routing. */
  macs: number;
  /** The elements of all copies of rows and matrices. A CPU holds copies for only one block of each size. */
  temporaries: number;
  /** The part of `temporaries` that copies each operand. GPU matmuls with the same operand and groups share it. */
  sharedCopies: { weights: number; x: number };
}

export function blockedWork(
  { rows, numGroups, features, inputFeatures, isGradient }: GroupedMatMul,
  device: 'cpu' | 'gpu',
): BlockedWork {
  const matrix = features[0] * features[1];
  const perRow = features[0] + features[1];
  if (device === 'cpu') {
    const { large } = cpuBlockRows(rows, numGroups);
    const macs = Math.min(numGroups, rows) * large * matrix;
    return { macs, temporaries: 2 * (large * perRow + matrix), sharedCopies: { weights: 0, x: 0 } };
  }
  const { blockRows, maxExtraBlocks } = gpuBlocking(rows, numGroups);
  const allRows = (numGroups + maxExtraBlocks) * blockRows;
  // The gradient adds up its blocks with another matmul.
  const summedRows = isGradient ? numGroups * maxExtraBlocks : 0;
  const extraMatrices = maxExtraBlocks * matrix;
  return {
    macs: (allRows + summedRows) * matrix,
    temporaries: allRows * perRow + extraMatrices,
    sharedCopies: { weights: isGradient ? 0 : extraMatrices, x: allRows * inputFeatures },
  };
}
