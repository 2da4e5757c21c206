/** Reads the attributes of kernels as TensorFlow.js does, for the translations to XLA and to ONNX. */
import { backend_util, slice_util, util } from '@tensorflow/tfjs-core';
import { elementsOf } from './tensor.ts';

type Shape = readonly number[];

/** The activation of a fused matmul or convolution. */
export type EpilogueAttrs = { activation?: backend_util.Activation; leakyreluAlpha?: number };

export const selu: Record<'alpha' | 'scale', number> = {
  alpha: backend_util.SELU_SCALEALPHA / backend_util.SELU_SCALE,
  scale: backend_util.SELU_SCALE,
};

/** Makes negative axes positive. */
export const resolveAxes = (axes: number | number[], shape: Shape): number[] => util.parseAxisParam(axes, [...shape]);

export function resolveSlice(shape: Shape, begin: number | number[], size?: number | number[]): [number[], number[]] {
  return slice_util.parseSliceParams({ shape } as never, begin, size) as [number[], number[]];
}

export function splitSizes(shape: Shape, numOrSizeSplits: number | number[], axis: number): number[] {
  // TensorFlow.js replaces a size of -1 in place.
  return backend_util.prepareSplitSize({ shape } as never, structuredClone(numOrSizeSplits), axis);
}

/** The reshape, transpose and reshape that move blocks between the batch axis and the spatial axes. */
export function blockMove(
  shape: Shape,
  block: number[],
  toSpace: boolean,
): Record<'split' | 'order' | 'joined', Shape> {
  const split = backend_util.getReshaped([...shape], block, elementsOf(block), toSpace);
  return {
    split,
    order: backend_util.getPermuted(split.length, block.length, toSpace),
    joined: backend_util.getReshapedPermuted([...shape], block, elementsOf(block), toSpace),
  };
}
