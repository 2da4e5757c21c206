import type { KernelCall } from './kernel-call.ts';
import { elementsOf } from './tensor.ts';

/*
 * How XLA's grouped matmul cuts its rows into blocks of a static size, each of which has rows of one group only. Larger
 * blocks copy fewer weights, and waste more rows.
 */

const aligned = (size: number, rows: number) => Math.min(rows, 16 * Math.ceil(size / 16));

/** Every group has a first block, which is multiplied with the weights in place. An extra block copies its matrix. */
export interface GpuBlocking {
  blockRows: number;
  /** Enough for any routing, so no row is dropped. */
  maxExtraBlocks: number;
}

/** Copying a matrix takes at least as long as multiplying it with this many rows. */
const minGpuBlockRows = 256;

/** A GPU multiplies all blocks, which with half the mean size of a group are 1.5 times the rows. */
export function gpuBlocking(rows: number, numGroups: number): GpuBlocking {
  const blockRows = aligned(Math.max(rows / numGroups / 2, minGpuBlockRows), rows);
  // A group's first block makes up for the padding of its last, so one group with all rows needs the most.
  return { blockRows, maxExtraBlocks: Math.max(1, Math.floor((rows - 1) / blockRows)) };
}

/** A large block holds a group of a balanced routing, which is a little above or below the mean. */
const cpuCapacityFactor = 1.0625;

/** A CPU multiplies as many large blocks as a group fills, and small ones for the rest. */
export function cpuBlockRows(rows: number, numGroups: number): { large: number; small: number } {
  const large = aligned((cpuCapacityFactor * rows) / numGroups, rows);
  return { large, small: aligned(large / 4, rows) };
}

/** A GroupedLinear or its GroupedLinearGrad. */
export interface GroupedMatMul {
  /** Tokens × k. */
  rows: number;
  numGroups: number;
  /** The height and width of a group's matrix. */
  features: readonly [number, number];
  /** The size of a row of `x`. */
  inputFeatures: number;
  isGradient: boolean;
}

/** Undefined for other kernels. */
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
  /** On a CPU, those of a balanced routing. */
  macs: number;
  /** The elements of the copies of rows and matrices. On a CPU, those of one block of each size. */
  temporaries: number;
  /** The part of them that copies one operand. On a GPU, matmuls with that operand and the same groups share it. */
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
