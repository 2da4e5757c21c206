import type { KernelCall } from './kernel-call.ts';
import { elementsOf } from './tensor.ts';

/**
 * How XLA's grouped matmul cuts its rows into blocks of a static size, each of which has rows of one group only. Every
 * group has a first block, which is multiplied with the weights where they are. An extra block copies its matrix.
 */
export interface Blocking {
  firstRows: number;
  /** Of an extra block. */
  blockRows: number;
  /** Enough for any routing, so no row is dropped. */
  maxExtraBlocks: number;
}

/** Copying a matrix takes at least as long as multiplying it with this many rows. */
const minBlockRows = { cpu: 128, gpu: 256 };

/** A CPU's first blocks hold a balanced routing, whose groups are a little above or below the mean. */
const cpuCapacityFactor = 1.125;

/**
 * Larger blocks copy fewer weights, and waste more rows. A GPU multiplies all blocks, which with half the mean size of
 * a group are 1.5 times the rows. A CPU stops at the last block in use.
 */
export function blockingOf(rows: number, numGroups: number, device: 'cpu' | 'gpu'): Blocking {
  const meanRows = rows / numGroups;
  const aligned = (size: number) => Math.min(rows, 16 * Math.ceil(size / 16));
  const blockRows = aligned(Math.max(meanRows / 2, minBlockRows[device]));
  const firstRows = device === 'gpu' ? blockRows : aligned(cpuCapacityFactor * meanRows);
  // A group with extra blocks has filled its first, which makes up for the padding of its last if that is no larger.
  const groupsWithExtras = blockRows <= firstRows ? 1 : Math.min(numGroups, Math.floor(rows / (firstRows + 1)));
  const padded = rows + groupsWithExtras * (blockRows - 1 - firstRows);
  return { firstRows, blockRows, maxExtraBlocks: Math.max(1, Math.floor(padded / blockRows)) };
}

/** A GroupedLinear or its GroupedLinearGrad. */
export interface GroupedMatMul {
  /** Tokens × k. */
  rows: number;
  numGroups: number;
  /** The features that are multiplied, and those of the result. For the gradient, those of its two operands. */
  features: readonly [number, number];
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
  return { rows, numGroups: numGroups!, features: [height!, width!], isGradient };
}

/** What the lowering of a grouped matmul computes and stores. */
export interface BlockedWork {
  /** On a CPU, those of a balanced routing. */
  macs: number;
  /** The elements of the rows in blocks, and of the matrices of the extra blocks. Each is written and read once. */
  temporaries: number;
}

export function blockedWork(
  { rows, numGroups, features, isGradient }: GroupedMatMul,
  device: 'cpu' | 'gpu',
): BlockedWork {
  const { firstRows, blockRows, maxExtraBlocks } = blockingOf(rows, numGroups, device);
  const matrix = features[0] * features[1];
  const allRows = numGroups * firstRows + maxExtraBlocks * blockRows;
  const ofRows = allRows * (features[0] + features[1]);
  if (device === 'cpu') return { macs: numGroups * firstRows * matrix, temporaries: ofRows + matrix };
  // The gradient adds up its blocks with another matmul.
  const summedRows = isGradient ? numGroups * maxExtraBlocks : 0;
  return { macs: (allRows + summedRows) * matrix, temporaries: ofRows + maxExtraBlocks * matrix };
}
