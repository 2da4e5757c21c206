import type { KernelCall } from './kernel-call.ts';
import { elementsOf } from './tensor.ts';

/*
 * On XLA, a grouped matmul splits its input rows into blocks of a static size. All rows of a block belong to one group,
 * such as one expert. Larger blocks need fewer copies of the weights, but waste more rows on padding.
 */

const aligned = (size: number, rows: number) => Math.min(rows, 16 * Math.ceil(size / 16));

/**
 * How a GPU splits the rows of a grouped matmul into blocks. The first block of each group reads the group's weights in
 * place. Any further block is called an extra block, and needs its own copy of the weights.
 */
export interface GpuBlocking {
  blockRows: number;
  /** The worst-case number of extra blocks. It suffices for any routing, so no row is ever dropped. */
  maxExtraBlocks: number;
}

/** With fewer rows per block, copying the weights for a block would take longer than the block's matmul. */
const minGpuBlockRows = 256;

/**
 * Chooses a block size of half the mean group size. Together, the first blocks of all groups can then hold half of
 * `rows`. The extra blocks can hold all of `rows`. A GPU multiplies every block, even an empty block, so it processes
 * about 1.5 times `rows`.
 */
export function gpuBlocking(rows: number, numGroups: number): GpuBlocking {
  const blockRows = aligned(Math.max(rows / numGroups / 2, minGpuBlockRows), rows);
  // In the worst case, all rows go to one group, and the first blocks of all other groups stay empty.
  return { blockRows, maxExtraBlocks: Math.max(1, Math.floor((rows - 1) / blockRows)) };
}

/** The size of a large block, relative to the mean group size. With balanced routing, each group fits in one block. */
const cpuCapacityFactor = 1.0625;

/** The two block sizes on a CPU. A group fills large blocks first, and its remaining rows go in small blocks. */
export function cpuBlockRows(rows: number, numGroups: number): { large: number; small: number } {
  const large = aligned((cpuCapacityFactor * rows) / numGroups, rows);
  return { large, small: aligned(large / 4, rows) };
}

export interface GroupedMatMul {
  /** The number of tokens times k, where k is the number of groups per token. */
  rows: number;
  numGroups: number;
  /** The height and width of a group's matrix. */
  features: readonly [number, number];
  inputFeatures: number;
  isGradient: boolean;
}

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

export interface BlockedWork {
  /** Multiply-accumulates, including padding. On a CPU, this assumes a balanced routing. */
  macs: number;
  /** The total elements in temporary copies of rows and weights. A CPU needs copies of only two blocks at a time. */
  temporaries: number;
  /**
   * How many of the `temporaries` elements are copies of the input `weights`, and how many are copies of the input `x`.
   * On a GPU, matmuls with the same input and the same routing can share these copies.
   */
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
  // The gradient kernel uses one more matmul to sum the results of each group's blocks.
  const summedRows = isGradient ? numGroups * maxExtraBlocks : 0;
  const extraMatrices = maxExtraBlocks * matrix;
  return {
    macs: (allRows + summedRows) * matrix,
    temporaries: allRows * perRow + extraMatrices,
    sharedCopies: { weights: isGradient ? 0 : extraMatrices, x: allRows * inputFeatures },
  };
}
