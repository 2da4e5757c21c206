import { util } from '@tensorflow/tfjs-core';
import { blockMove, resolveAxes, resolveSlice, splitSizes } from '../../../kernel-attributes.ts';
import { elementsOf } from '../../../tensor.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import {
  broadcast,
  compare,
  concatenate,
  materialize,
  mul,
  type Padding,
  pad,
  range,
  reshape,
  reverse,
  type Shape,
  select,
  sizeOf,
  slice,
  sliceAxis,
  stack,
  transpose,
  unstack,
} from '../stablehlo/ops.ts';
import { convert, widestType } from '../stablehlo/types.ts';
import { axisOf, type Context, type Inputs, type Lowerings } from './lowering.ts';

type List = { tensors: [Tensor, ...Tensor[]] };
type Axis = { axis: number };

function split({ x }: Inputs<'x'>, attrs: Axis & { numOrSizeSplits: number | number[] }): Tensor[] {
  const axis = axisOf(attrs.axis, x.shape.length);
  let end = 0;
  return splitSizes(x.shape, attrs.numOrSizeSplits, axis).map((size) => {
    end += size;
    return sliceAxis(x, axis, end - size, size);
  });
}

/** An Unpack with at least this many slices is assumed to be the input of an unrolled loop, such as an RNN. */
const minLoopLength = 8;

/** Unstacks a tensor. If there are many slices, uses dynamic offsets so that loop iterations can share kernels. */
function unpack({ value }: Inputs<'value'>, attrs: Axis, { builder }: Context): Tensor[] {
  const axis = axisOf(attrs.axis, value.shape.length);
  if (sizeOf(value, axis) < minLoopLength) return unstack(value, axis);
  const result = { shape: value.shape.with(axis, 1), type: value.type };
  const origin = value.shape.map(() => builder.constant(0, 'i32'));
  return range(sizeOf(value, axis)).map((index) => {
    const begin = origin.with(axis, materialize(builder.constant(index, 'i32')));
    const step = builder.op('dynamic_slice', [materialize(value), ...begin], result, { slice_sizes: result.shape });
    return reshape(step, value.shape.toSpliced(axis, 1));
  });
}

function tile({ x }: Inputs<'x'>, { reps }: { reps: Shape }): Tensor {
  const shape = reps.map((count, axis) => count * sizeOf(x, axis));
  if (reps.every((count, axis) => count === 1 || sizeOf(x, axis) === 1)) return broadcast(x, shape);
  const interleaved = reps.flatMap((count, axis) => [count, sizeOf(x, axis)]);
  const axes = reps.map((_, axis) => 2 * axis + 1);
  return reshape(broadcast(x, interleaved, axes), shape);
}

function mirrorPad({ x }: Inputs<'x'>, { paddings, mode }: { paddings: Padding; mode: string }): Tensor {
  const border = mode === 'reflect' ? 1 : 0;
  return paddings.reduce((inner, [before, after], axis) => {
    const mirror = (begin: number, size: number) =>
      size === 0 ? [] : [reverse(sliceAxis(inner, axis, begin, size), [axis])];
    return concatenate([...mirror(border, before), inner, ...mirror(sizeOf(x, axis) - border - after, after)], axis);
  }, x);
}

function spaceToBatch({ x }: Inputs<'x'>, attrs: { blockShape: number[]; paddings: Padding }): Tensor {
  const padded = pad(x, [[0, 0], ...attrs.paddings]);
  return moveBlocks(padded, attrs.blockShape, false);
}

function batchToSpace({ x }: Inputs<'x'>, attrs: { blockShape: number[]; crops: Padding }): Tensor {
  const crops = attrs.crops.map(([before, after]) => [-before, -after] as const);
  return pad(moveBlocks(x, attrs.blockShape, true), [[0, 0], ...crops]);
}

function moveBlocks(x: Tensor, block: number[], toSpace: boolean): Tensor {
  const { split, order, joined } = blockMove(x.shape, block, toSpace);
  return reshape(transpose(reshape(x, split), [...order]), joined);
}

function broadcastArgs({ s0, s1 }: Inputs<'s0' | 's1'>): Tensor {
  const rank = Math.max(sizeOf(s0, 0), sizeOf(s1, 0));
  const aligned = (sizes: Tensor) => pad(sizes, [[rank - sizeOf(sizes, 0), 0]], 1);
  return select(compare(aligned(s0), '==', 1), aligned(s1), aligned(s0));
}

/** Returns row `index` of the matrix `x`. `index` is a scalar and must be in range. */
function rowOf({ x, index }: Inputs<'x' | 'index'>): Tensor {
  const shape = x.shape.with(0, 1);
  const start = [index, x.builder.constant(0, 'i32')];
  return x.builder.op('dynamic_slice', [x, ...start], { shape, type: x.type }, { slice_sizes: shape });
}

/** Replaces row `index` of `x` with `row`, which has the shape `[1, columns]`. Runs in place if `x` is donated. */
function updateRow(
  { x, row, index }: Inputs<'x' | 'row' | 'index'>,
  _: unknown,
  { platform, builder }: Context,
): Tensor {
  if (platform !== 'cpu') return builder.op('dynamic_update_slice', [x, row, index, builder.constant(0, 'i32')], x);
  // Update `x` as a flat vector, because it is stored flat. Otherwise XLA's CPU plugin would copy `x` twice.
  const [whole, part] = [x, row].map((each) => reshape(each, [elementsOf(each.shape)])) as [Tensor, Tensor];
  return reshape(builder.op('dynamic_update_slice', [whole, part, mul(index, part.shape[0]!)], whole), x.shape);
}

/**
 * Concatenates tensors. On a CPU, a large vector such as a gradient buffer is written one part at a time. XLA would
 * otherwise fuse the producers of all parts into one scalar loop, which is many times slower than copying.
 */
function concat({ tensors }: List, { axis }: Axis, { platform, builder }: Context): Tensor {
  const length = tensors.reduce((sum, { shape }) => sum + shape[0]!, 0);
  const isLargeVector = tensors[0].shape.length === 1 && length >= minCopiedElements;
  if (platform !== 'cpu' || !isLargeVector) return concatenate(tensors, axisOf(axis, tensors[0].shape.length));
  // Materialize the zeros, or XLA would turn the first update into a pad op, which is as slow as a concatenation.
  let whole = materialize(builder.constant(0, widestType(tensors), [length]));
  let offset = 0;
  for (const part of tensors) {
    whole = builder.op(
      'dynamic_update_slice',
      [whole, convert(part, whole.type), builder.constant(offset, 'i32')],
      whole,
    );
    offset += part.shape[0]!;
  }
  return whole;
}

const minCopiedElements = 2 ** 16;

export const shapes: Lowerings = {
  BatchToSpaceND: batchToSpace,
  BroadcastArgs: broadcastArgs,
  Concat: concat,
  ExpandDims: ({ input }: Inputs<'input'>, { dim }: { dim: number }) =>
    stack([input], axisOf(dim, input.shape.length + 1)),
  Identity: ({ x }: Inputs<'x'>) => x,
  Barrier: ({ tensors }: { tensors: Tensor[] }) =>
    (tensors[0] as Tensor).builder.variadic('optimization_barrier', tensors, tensors),
  Materialize: ({ x }: Inputs<'x'>) => materialize(x),
  MirrorPad: mirrorPad,
  Pack: ({ tensors }: List, { axis }: Axis) => stack(tensors, axisOf(axis, tensors[0].shape.length + 1)),
  PadV2: ({ x }: Inputs<'x'>, attrs: { paddings: Padding; constantValue: number }) =>
    pad(x, attrs.paddings, attrs.constantValue),
  Reshape: ({ x }: Inputs<'x'>, { shape }: { shape: number[] }) =>
    reshape(x, util.inferFromImplicitShape(shape, elementsOf(x.shape))),
  Reverse: ({ x }: Inputs<'x'>, { dims }: { dims: number[] }) => reverse(x, resolveAxes(dims, x.shape)),
  Row: rowOf,
  Slice: ({ x }: Inputs<'x'>, { begin, size }: { begin: number[]; size: number[] }) =>
    slice(x, ...resolveSlice(x.shape, begin, size)),
  SpaceToBatchND: spaceToBatch,
  SplitV: split,
  Tile: tile,
  Transpose: ({ x }: Inputs<'x'>, { perm }: { perm: number[] }) => transpose(x, perm),
  Unpack: unpack,
  UpdateRow: updateRow,
};
