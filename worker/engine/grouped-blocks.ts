import type { EngineSettings } from './engine.ts';
import type { KernelCall } from './kernel-call.ts';
import { elementsOf } from './tensor.ts';

/*
 * On XLA, a grouped matmul splits its input rows into blocks of a static size. All rows of a block belong to one group,
 * such as one expert. With ordinary ops, larger blocks need fewer copies of the weights, but waste more rows on
 * padding. The Triton kernels copy nothing, and their blocks are called tiles.
 */

/** The planner sets this attribute on the grouped matmuls that run as Triton kernels. */
export type TritonAttrs = { usesTriton?: boolean };

/** Whether experts run as Triton kernels, which need a GPU and bfloat16. */
export function usesExpertKernels({ device, precision, expertKernels = true }: EngineSettings): boolean {
  return expertKernels && device === 'gpu' && precision === 'bfloat16';
}

export const tileRows = 128;

/** The most tiles that any routing needs. In the worst case, the last tile of each group has a single row. */
export function maxTiles(rows: number, numGroups: number): number {
  const usedGroups = Math.min(rows, numGroups);
  return usedGroups + Math.floor((rows - usedGroups) / tileRows);
}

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
  const needed = Math.max(1, Math.floor((rows - 1) / blockRows));
  // The gradient sums over the extra blocks in a matmul. XLA copies them all to pad their number to a multiple of 8.
  const padded = 8 * Math.ceil(needed / 8);
  const isPaddingCheap = padded - needed <= (numGroups + needed) / 16;
  return { blockRows, maxExtraBlocks: isPaddingCheap ? padded : needed };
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
  /** The features of `x`. If a Triton kernel adds a second product, they include those of `addedX`. */
  inputFeatures: number;
  /** The features of the product, or of `dy`. */
  outputFeatures: number;
  isGradient: boolean;
  /** Whether the k products of a token are summed. */
  sums: boolean;
  usesTriton: boolean;
}

export function groupedMatMulOf(
  { kernel, inputs, attrs, outputs }: KernelCall,
  shapeOf: (id: number) => readonly number[],
): GroupedMatMul | undefined {
  if (!kernel.startsWith('GroupedLinear')) return undefined;
  const isGradient = kernel === 'GroupedLinearGrad';
  const featuresOf = (id: unknown) => (id === undefined ? 0 : shapeOf(id as number).at(-1)!);
  return {
    rows: elementsOf(shapeOf(inputs['groups'] as number)),
    numGroups: shapeOf((isGradient ? outputs[0] : inputs['weights']) as number)[0]!,
    inputFeatures: featuresOf(inputs['x']) + featuresOf(inputs['addedX']),
    outputFeatures: featuresOf(isGradient ? inputs['dy'] : outputs[0]),
    isGradient,
    sums: attrs['sums'] === true,
    usesTriton: attrs['usesTriton'] === true,
  };
}

export interface BlockedWork {
  /** Multiply-accumulates, including padding. On a CPU, this assumes a balanced routing. */
  macs: number;
  /** The total elements in temporary copies of rows and weights. A CPU needs copies of only two blocks at a time. */
  temporaries: number;
  /**
   * How many of the `temporaries` elements are copies of an input, by the input's name. On a GPU, matmuls with the same
   * input and the same routing can share these copies.
   */
  sharedCopies: Partial<Record<'weights' | 'x' | 'dy', number>>;
}

export function blockedWork(grouped: GroupedMatMul, device: 'cpu' | 'gpu'): BlockedWork {
  const { rows, numGroups, inputFeatures, outputFeatures, isGradient } = grouped;
  const matrix = inputFeatures * outputFeatures;
  const perRow = inputFeatures + outputFeatures;
  if (grouped.usesTriton) {
    // On average, half of a group's last tile is empty. The only temporary holds the products before they are summed.
    const usedGroups = Math.min(numGroups, rows);
    const tiledRows = Math.max(rows + (usedGroups * tileRows) / 2, usedGroups * tileRows);
    return { macs: tiledRows * matrix, temporaries: grouped.sums ? rows * outputFeatures : 0, sharedCopies: {} };
  }
  if (device === 'cpu') {
    const { large } = cpuBlockRows(rows, numGroups);
    const macs = Math.min(numGroups, rows) * large * matrix;
    return { macs, temporaries: 2 * (large * perRow + matrix), sharedCopies: {} };
  }
  const { blockRows, maxExtraBlocks } = gpuBlocking(rows, numGroups);
  const allRows = (numGroups + maxExtraBlocks) * blockRows;
  // The gradient kernel uses one more matmul to sum the results of each group's blocks.
  const summedRows = isGradient ? numGroups * maxExtraBlocks : 0;
  const extraMatrices = maxExtraBlocks * matrix;
  const x = allRows * inputFeatures;
  return {
    macs: (allRows + summedRows) * matrix,
    temporaries: allRows * perRow + extraMatrices,
    sharedCopies: isGradient ? { x, dy: allRows * outputFeatures } : { x, weights: extraMatrices },
  };
}
