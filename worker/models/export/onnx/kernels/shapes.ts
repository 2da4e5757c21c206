import { blockMove, resolveAxes, resolveSlice, splitSizes } from '../../../../engine/kernel-attributes.ts';
import { elementsOf } from '../../../../engine/tensor.ts';
import {
  type Builder,
  dataTypes,
  imageOf,
  isImage,
  isSameShape,
  reshape,
  scalar,
  type Tensor,
  valueOf,
} from '../builder.ts';
import type { Shape } from '../graph.ts';
import { axisOf, type Context, type Inputs, range, type Translations } from './translation.ts';

type Paddings = readonly (readonly [number, number])[];

/** The axes of an image in the order in which ONNX has them. */
const channelsFirstAxes = [0, 3, 1, 2];

function slice(builder: Builder, x: Tensor, begin: Shape, shape: Shape): Tensor {
  const axes = range(shape.length).filter((axis) => shape[axis] !== x.shape[axis]);
  if (axes.length === 0) return x;
  const bounds = [axes.map((axis) => begin[axis]!), axes.map((axis) => begin[axis]! + shape[axis]!), axes];
  return valueOf(builder.op('Slice', [x, ...bounds.map((each) => builder.sizes(each))]), { ...x, shape });
}

function sliceAxis(builder: Builder, x: Tensor, axis: number, first: number, size: number): Tensor {
  const begin = x.shape.map((_, at) => (at === axis ? first : 0));
  return slice(builder, x, begin, x.shape.with(axis, size));
}

function reverse(builder: Builder, x: Tensor, axes: Shape): Tensor {
  if (axes.length === 0) return x;
  const each = (value: number) => builder.sizes(axes.map(() => value));
  return valueOf(builder.op('Slice', [x, each(-1), each(-(2 ** 31)), builder.sizes(axes), each(-1)]), x);
}

function concat(builder: Builder, tensors: readonly Tensor[], axis: number): Tensor {
  const [first] = tensors as [Tensor];
  if (tensors.length === 1) return first;
  const size = tensors.reduce((sum, { shape }) => sum + shape[axis]!, 0);
  const type = { ...first, shape: first.shape.with(axis, size) };
  if (!tensors.some(isImage)) return valueOf(builder.op('Concat', tensors, { axis }), type);
  const images = tensors.map((x) => builder.channelsFirst(x));
  return imageOf(builder.op('Concat', images, { axis: channelsFirstAxes.indexOf(axis) }), type);
}

function pad(builder: Builder, x: Tensor, paddings: Paddings, value: number): Tensor {
  const type = { ...x, shape: x.shape.map((size, axis) => size + paddings[axis]![0] + paddings[axis]![1]) };
  const axes = isImage(x) ? channelsFirstAxes : range(x.shape.length);
  const sizes = builder.sizes([0, 1].flatMap((side) => axes.map((axis) => paddings[axis]![side]!)));
  const padded = builder.op('Pad', [isImage(x) ? builder.channelsFirst(x) : x, sizes, scalar(value, x.dtype)]);
  return isImage(x) ? imageOf(padded, type) : valueOf(padded, type);
}

/** The rows of a tensor's first axis. Each is read only if an operator needs it alone. */
export function rowsOf(stack: Tensor): Tensor[] {
  const shape = stack.shape.slice(1);
  return range(stack.shape[0]!).map((index) => ({ ...stack, shape, source: { kind: 'row', stack, index, shape } }));
}

/** Stacks tensors along a new first axis. The steps of a recurrent layer are rows of one tensor, and take one node. */
export function stack(builder: Builder, tensors: readonly Tensor[]): Tensor {
  const runs: { whole: Tensor; indices?: number[] }[] = [];
  for (const x of tensors) {
    const { source } = x;
    const last = runs.at(-1);
    if (source.kind !== 'row') runs.push({ whole: reshape(x, [1, ...x.shape]) });
    else if (last?.whole === source.stack) last.indices!.push(source.index);
    else runs.push({ whole: source.stack, indices: [source.index] });
  }
  const parts = runs.map(({ whole, indices }) => {
    if (indices === undefined) return whole;
    const type = { ...whole, shape: whole.shape.with(0, indices.length) };
    const isWhole = isSameShape(indices, range(whole.shape[0]!));
    const rows = isWhole ? whole : valueOf(builder.op('Gather', [whole, builder.sizes(indices)]), type);
    return reshape(rows, [indices.length, ...tensors[0]!.shape]);
  });
  return concat(builder, parts, 0);
}

/** Booleans of the shape [...indices.shape, depth]. ONNX's OneHot would count a negative index from the end. */
export function oneHot(builder: Builder, indices: Tensor, depth: number): Tensor {
  const classes = builder.op(
    'Range',
    [0, depth, 1].map((each) => scalar(each, 'int32')),
  );
  const isEqual = builder.op('Equal', [reshape(builder.cast(indices, 'int32'), [...indices.shape, 1]), classes]);
  return valueOf(isEqual, { shape: [...indices.shape, depth], dtype: 'bool' });
}

function gather(
  { x, indices }: Inputs<'x' | 'indices'>,
  attrs: { axis: number; batchDims?: number },
  context: Context,
) {
  const { builder } = context;
  const axis = axisOf(attrs.axis, x);
  const batchDims = axisOf(attrs.batchDims ?? 0, indices);
  if (batchDims === 0) return builder.op('Gather', [x, builder.cast(indices, 'int32')], { axis });
  const batch = elementsOf(x.shape.slice(0, batchDims));
  const outer = elementsOf(x.shape.slice(batchDims, axis));
  const inner = elementsOf(x.shape.slice(axis + 1));
  const count = elementsOf(indices.shape.slice(batchDims));
  const shape = [batch, outer, count, inner];
  const expanded = builder.op('Expand', [reshape(indices, [batch, 1, count, 1]), builder.sizes(shape)]);
  const table = reshape(x, [batch, outer, x.shape[axis]!, inner]);
  return valueOf(builder.op('GatherElements', [table, expanded], { axis: 2 }), { ...x, shape });
}

function moveBlocks(builder: Builder, x: Tensor, block: number[], toSpace: boolean): Tensor {
  const { split, order, joined } = blockMove(x.shape, block, toSpace);
  return reshape(builder.transpose(reshape(x, split), [...order]), joined);
}

const ofSpatialAxes = (x: Tensor, paddings: Paddings): Paddings =>
  x.shape.map((_, axis) => paddings[axis - 1] ?? [0, 0]);

function sequence(start: number, step: number, { builder, result }: Context): string {
  const indices = builder.op(
    'Range',
    [0, result.shape[0]!, 1].map((each) => builder.sizes(each)),
  );
  const steps = builder.op('Mul', [
    builder.op('Cast', [indices], { to: dataTypes[result.dtype] }),
    scalar(step, result.dtype),
  ]);
  return builder.op('Add', [steps, scalar(start, result.dtype)]);
}

export const shapes: Translations = {
  BatchToSpaceND: ({ x }: Inputs<'x'>, attrs: { blockShape: number[]; crops: Paddings }, { builder, result }) => {
    const begin = ofSpatialAxes(x, attrs.crops).map(([before]) => before);
    return slice(builder, moveBlocks(builder, x, attrs.blockShape, true), begin, result.shape);
  },
  Concat: ({ tensors }: { tensors: Tensor[] }, { axis }: { axis: number }, { builder, result }) =>
    concat(builder, tensors, axisOf(axis, result)),
  Diag: ({ x }: Inputs<'x'>, _, { builder }) => {
    const size = elementsOf(x.shape);
    const indices = valueOf(
      builder.op(
        'Range',
        [0, size, 1].map((each) => scalar(each, 'int32')),
      ),
      { shape: [size], dtype: 'int32' },
    );
    const diagonal = builder.op('Where', [oneHot(builder, indices, size), reshape(x, [size]), scalar(0, x.dtype)]);
    return valueOf(diagonal, { ...x, shape: [size, size] });
  },
  ExpandDims: ({ input }: Inputs<'input'>) => input,
  Fill: (_, { value }: { value: number }, { result }) => ({
    ...result,
    source: { kind: 'fill', value, shape: result.shape },
  }),
  GatherV2: gather,
  Identity: ({ x }: Inputs<'x'>) => x,
  LinSpace: (_, { start, stop, num }: Record<'start' | 'stop' | 'num', number>, context) =>
    sequence(start, (stop - start) / Math.max(1, num - 1), context),
  MirrorPad: ({ x }: Inputs<'x'>, { paddings, mode }: { paddings: Paddings; mode: string }, { builder }) => {
    const border = mode === 'reflect' ? 1 : 0;
    return paddings.reduce((inner, [before, after], axis) => {
      const mirror = (first: number, size: number) =>
        size === 0 ? [] : [reverse(builder, sliceAxis(builder, inner, axis, first, size), [axis])];
      return concat(
        builder,
        [...mirror(border, before), inner, ...mirror(x.shape[axis]! - border - after, after)],
        axis,
      );
    }, x);
  },
  OneHot: (
    { indices }: Inputs<'indices'>,
    attrs: Record<'depth' | 'onValue' | 'offValue', number>,
    { builder, result },
  ) => {
    const values = [attrs.onValue, attrs.offValue].map((each) => scalar(each));
    const chosen = builder.op('Where', [oneHot(builder, indices, attrs.depth), ...values]);
    return builder.cast(valueOf(chosen, { ...result, dtype: 'float32' }), result.dtype);
  },
  Pack: ({ tensors }: { tensors: Tensor[] }, { axis }: { axis: number }, { builder, result }) => {
    const others = range(result.shape.length).slice(1);
    return builder.transpose(stack(builder, tensors), others.toSpliced(axisOf(axis, result), 0, 0));
  },
  PadV2: ({ x }: Inputs<'x'>, attrs: { paddings: Paddings; constantValue: number }, { builder }) =>
    pad(builder, x, attrs.paddings, attrs.constantValue),
  Range: (_, { start, stop, step }: Record<'start' | 'stop' | 'step', number>, context) =>
    sequence(start, stop < start && step === 1 ? -1 : step, context),
  Reshape: ({ x }: Inputs<'x'>) => x,
  Reverse: ({ x }: Inputs<'x'>, { dims }: { dims: number[] }, { builder }) =>
    reverse(builder, x, resolveAxes(dims, x.shape)),
  Slice: ({ x }: Inputs<'x'>, attrs: { begin: number[]; size: number[] }, { builder, result }) =>
    slice(builder, x, resolveSlice(x.shape, attrs.begin, attrs.size)[0], result.shape),
  SpaceToBatchND: ({ x }: Inputs<'x'>, attrs: { blockShape: number[]; paddings: Paddings }, { builder }) =>
    moveBlocks(builder, pad(builder, x, ofSpatialAxes(x, attrs.paddings), 0), attrs.blockShape, false),
  SplitV: ({ x }: Inputs<'x'>, attrs: { axis: number; numOrSizeSplits: number | number[] }, { builder }) => {
    const axis = axisOf(attrs.axis, x);
    const sizes = splitSizes(x.shape, attrs.numOrSizeSplits, axis);
    const names = builder.multiple('Split', [x, builder.sizes(sizes)], sizes.length, { axis });
    return names.map((name, at) => valueOf(name, { ...x, shape: x.shape.with(axis, sizes[at]!) }));
  },
  TensorScatterUpdate: ({ tensor, indices, updates }: Inputs<'tensor' | 'indices' | 'updates'>, _, { builder }) => {
    const coordinates = indices.shape.length > 1 ? indices : reshape(indices, [...indices.shape, 1]);
    return builder.op('ScatterND', [tensor, builder.op('Cast', [coordinates], { to: dataTypes.int64 }), updates]);
  },
  Tile: ({ x }: Inputs<'x'>, { reps }: { reps: Shape }, { builder }) => builder.op('Tile', [x, builder.sizes(reps)]),
  Transpose: ({ x }: Inputs<'x'>, { perm }: { perm: Shape }, { builder }) => builder.transpose(x, perm),
  Unpack: ({ value }: Inputs<'value'>, attrs: { axis: number }, { builder }) => {
    const axis = axisOf(attrs.axis, value);
    return rowsOf(builder.transpose(value, [axis, ...range(value.shape.length).toSpliced(axis, 1)]));
  },
  UnsortedSegmentSum: ({ x, segmentIds }: Inputs<'x' | 'segmentIds'>, attrs: { numSegments: number }, { builder }) => {
    const count = elementsOf(segmentIds.shape);
    const columns = elementsOf(x.shape) / count;
    const members = builder.cast(oneHot(builder, reshape(segmentIds, [count]), attrs.numSegments), 'float32');
    const sums = builder.op('Gemm', [members, reshape(x, [count, columns])], { transA: 1 });
    return valueOf(sums, { ...x, shape: [attrs.numSegments, columns] });
  },
};
