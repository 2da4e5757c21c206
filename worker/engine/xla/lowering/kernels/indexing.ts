import { elementTypes } from '../../../computation.ts';
import { type DType, elementsOf } from '../../../tensor.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import {
  add,
  broadcast,
  compare,
  gather,
  inBounds,
  min,
  range,
  reshape,
  scatter,
  select,
  sizeOf,
  stack,
  sum,
  unstack,
} from '../stablehlo/ops.ts';
import { isFloat, widen } from '../stablehlo/types.ts';
import { axisOf, type Inputs, type Lowerings } from './lowering.ts';

/** XLA executables cannot throw, so an out-of-bounds index gives NaN, as in JAX. The NaN then fails the step. */
function gatherV2({ x, indices }: Inputs<'x' | 'indices'>, attrs: { axis: number; batchDims?: number }): Tensor {
  const axis = axisOf(attrs.axis, x.shape.length);
  const batchDims = axisOf(attrs.batchDims ?? 0, indices.shape.length);
  // With `batchDims`, index every axis before `axis` with an iota, so that the gather leaves those axes in place.
  const leading = range(batchDims === 0 ? 0 : axis);
  const shape = [...x.shape.slice(0, leading.length), ...indices.shape.slice(batchDims)];
  const index = broadcast(indices, shape, range(shape.length).toSpliced(batchDims, leading.length - batchDims));
  const slices = gather(x, [...leading.map((at) => x.builder.iota(shape, at)), index], [...leading, axis]);
  const isValid = broadcast(inBounds(index, sizeOf(x, axis)), slices.shape, range(shape.length, axis - leading.length));
  return select(isValid, slices, isFloat(x) ? NaN : 0);
}

function segmentSum({ x, segmentIds }: Inputs<'x' | 'segmentIds'>, { numSegments }: { numSegments: number }): Tensor {
  const shape = [numSegments, ...x.shape.slice(segmentIds.shape.length)];
  return scatter(x.builder.constant(0, widen(x).type, shape), [segmentIds], x, add);
}

function scatterUpdate({ tensor, indices, updates }: Inputs<'tensor' | 'indices' | 'updates'>): Tensor {
  const coordinates = indices.shape.length > 1 ? unstack(indices, indices.shape.length - 1) : [indices];
  return scatter(widen(tensor), coordinates, updates, (_, update) => update);
}

/** Counts the values along the last axis. If `weights` is empty, each value has the weight 1. */
function bincount({ x, weights }: Inputs<'x' | 'weights'>, attrs: { size: number; binaryOutput?: boolean }): Tensor {
  const { builder, type } = widen(weights);
  const isWeighted = elementsOf(weights.shape) > 0 && !attrs.binaryOutput;
  const updates = isWeighted ? reshape(weights, x.shape) : builder.constant(1, type, x.shape);
  const rows = range(x.shape.length - 1).map((axis) => builder.iota(x.shape, axis));
  const counts = scatter(builder.constant(0, type, x.shape.toSpliced(-1, 1, attrs.size)), [...rows, x], updates, add);
  return attrs.binaryOutput ? min(counts, 1) : counts;
}

/** Booleans of shape [...indices.shape, depth]. */
export function oneHotMask(indices: Tensor, depth: number): Tensor {
  const rank = indices.shape.length;
  const shape = [...indices.shape, depth];
  return compare(indices.builder.iota(shape, rank), '==', broadcast(indices, shape, range(rank)));
}

function oneHot(
  { indices }: Inputs<'indices'>,
  attrs: { depth: number; onValue: number; offValue: number; dtype?: DType },
): Tensor {
  const on = indices.builder.constant(attrs.onValue, elementTypes[attrs.dtype ?? 'float32']);
  return select(oneHotMask(indices, attrs.depth), on, attrs.offValue);
}

function diag({ x }: Inputs<'x'>): Tensor {
  const size = elementsOf(x.shape);
  return reshape(select(oneHotMask(x.builder.iota([size], 0), size), reshape(x, [size]), 0), [...x.shape, ...x.shape]);
}

function searchSorted(
  { sortedSequence, values }: Inputs<'sortedSequence' | 'values'>,
  { side }: { side: string },
): Tensor {
  return sum(compare(stack([sortedSequence], 1), side === 'left' ? '<' : '<=', stack([values], 2)), [2]);
}

export const indexing: Lowerings = {
  Bincount: ({ x, weights }: Inputs<'x' | 'weights'>, attrs: { size: number }) =>
    bincount({ x: reshape(x, [elementsOf(x.shape)]), weights }, attrs),
  DenseBincount: bincount,
  Diag: diag,
  GatherV2: gatherV2,
  OneHot: oneHot,
  SearchSorted: searchSorted,
  TensorScatterUpdate: scatterUpdate,
  UnsortedSegmentSum: segmentSum,
};
