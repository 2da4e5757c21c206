import { tileRows } from '../../../grouped-blocks.ts';

/** A program computes `rows` × `columns` elements of a matmul's result, and adds `depth` terms to each at a time. */
export interface Tiles {
  rows: number;
  columns: number;
  depth: number;
  warps: number;
  stages: number;
}

/** The smallest block that tensor cores multiply. */
const minBlockSize = 16;

/** The smallest size of a block that covers `size`, but at most `limit`. */
export function blockSizeFor(size: number, limit: number): number {
  return Math.min(limit, Math.max(minBlockSize, 2 ** Math.ceil(Math.log2(size))));
}

/** Up to this width, as with LoRA, a matmul is limited by reading its other operand. */
const maxThinWidth = 64;

/** A program of Hopper or a B200 may have 227 KiB of shared memory, one of an A100 163, and one of other GPUs 99. */
function sharedMemoryOf(computeCapability: number): 'large' | 'medium' | 'small' {
  if (computeCapability >= 9 && computeCapability < 11) return 'large';
  return computeCapability === 8 ? 'medium' : 'small';
}

/** The first row was the fastest for a similar kernel on an H200. The others have not been timed. */
const wideProducts = {
  large: { columns: 256, depth: 64, warps: 8, stages: 4 },
  medium: { columns: 256, depth: 64, warps: 8, stages: 3 },
  small: { columns: 128, depth: 32, warps: 4, stages: 4 },
};

const thinProduct = { columns: maxThinWidth, depth: 64, warps: 4, stages: 3 };

/**
 * The tiles of a product whose matrices map `inputs` features to `outputs` features. They do not depend on the number
 * of rows or groups, so a small input runs the same kernel as a training step.
 */
export function productTiles(inputs: number, outputs: number, computeCapability: number): Tiles {
  const largest = outputs <= maxThinWidth ? thinProduct : wideProducts[sharedMemoryOf(computeCapability)];
  const columns = blockSizeFor(outputs, largest.columns);
  return { ...largest, rows: tileRows, columns, depth: blockSizeFor(inputs, largest.depth) };
}

/** The tiles of the gradient of matrices with the shape `[outputs, inputs]`. */
export function gradientTiles(inputs: number, outputs: number, computeCapability: number): Tiles {
  const depth = sharedMemoryOf(computeCapability) === 'small' ? 32 : 64;
  return { rows: blockSizeFor(outputs, 128), columns: blockSizeFor(inputs, 128), depth, warps: 4, stages: 4 };
}
