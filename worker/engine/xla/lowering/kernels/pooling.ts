import type { KernelAttrs } from '../../../kernel-call.ts';
import { elementsOf } from '../../../tensor.ts';
import { poolWindow, type Window } from '../../../window.ts';
import { type Builder, region, type Tensor } from '../stablehlo/builder.ts';
import {
  add,
  and,
  broadcast,
  compare,
  div,
  materialize,
  max,
  mul,
  type Padding,
  pad,
  range,
  reduceWindow,
  reshape,
  type Shape,
  type SlidingWindow,
  select,
  slice,
  windowAttributes,
} from '../stablehlo/ops.ts';
import { convert, f32 } from '../stablehlo/types.ts';
import { reluGrad } from './activation.ts';
import type { Inputs, Lowering, Lowerings } from './lowering.ts';
import { backwardPadding, forwardPadding, imageStrides, type SpatialAxis, spatialAxes, taps } from './spatial.ts';

/** Windows with up to this many elements are unrolled. Larger windows use XLA's loops, which compile faster. */
const maxUnrolledTaps = 25;

const isUnrolled = (window: Window) => window.filterHeight * window.filterWidth <= maxUnrolledTaps;

function sliding(window: Window): SlidingWindow {
  const padding: Padding = [[0, 0], ...forwardPadding(window), [0, 0]];
  return { sizes: [1, window.filterHeight, window.filterWidth, 1], strides: imageStrides(window), padding };
}

/** Counts the elements of each window, excluding padding. The result has shape [outHeight, outWidth, 1]. */
function windowCounts(builder: Builder, window: Window): Tensor {
  const [rows, columns] = spatialAxes(window).map(({ input, output, filter, stride, before }) =>
    range(output).map((at) => Math.min(input, at * stride - before + filter) - Math.max(0, at * stride - before)),
  ) as [number[], number[]];
  const heights = builder.constant(rows, 'f32', [rows.length, 1, 1]);
  return max(mul(heights, builder.constant(columns, 'f32', [columns.length, 1])), 1);
}

function avgPool({ x }: Inputs<'x'>, attrs: KernelAttrs): Tensor {
  const window = poolWindow(x.shape, attrs);
  return div(reduceWindow('sum', f32(x), sliding(window)), windowCounts(x.builder, window));
}

function avgPoolGrad({ dy, input }: Inputs<'dy', 'input'>, attrs: { inputShape?: Shape }): Tensor {
  const window = poolWindow(attrs.inputShape ?? (input as Tensor).shape, attrs);
  const shares = div(dy, windowCounts(dy.builder, window));
  const dilated = pad(shares, [[0, 0], ...backwardPadding(window)], 0, imageStrides(window));
  return reduceWindow('sum', dilated, {
    ...sliding(window),
    strides: [1, 1, 1, 1],
    padding: dy.shape.map(() => [0, 0]),
  });
}

function maxPool({ x }: Inputs<'x'>, attrs: KernelAttrs): Tensor {
  const window = poolWindow(x.shape, attrs);
  return reduceWindow('max', x, sliding(window));
}

/**
 * Returns each window's maximum as `value`. If the maximum is at position i of the window, `label` is taken from
 * `labels[i]`. In a tie, the first position wins.
 */
function firstMaximum(x: Tensor, window: Window, labels: readonly Tensor[]): { value: Tensor; label: Tensor } {
  return taps(x, window, -Infinity)
    .map((value, at) => ({ value, label: broadcast(labels[at] as Tensor, value.shape) }))
    .reduce((best, { value, label }) => ({
      value: max(best.value, value),
      label: select(compare(value, '>', best.value), label, best.label),
    }));
}

function maxPoolWithArgmax({ x }: Inputs<'x'>, attrs: { includeBatchInIndex?: boolean }): Tensor[] {
  const window = poolWindow(x.shape, attrs);
  const indexed = attrs.includeBatchInIndex ? x.shape : x.shape.slice(1);
  const positions = broadcast(reshape(x.builder.iota([elementsOf(indexed)], 0), indexed), x.shape);
  const { value, label } = firstMaximum(x, window, taps(positions, window, 0));
  return [value, label];
}

/**
 * Computes the gradient of max pooling without a scatter, which would need atomics or run serially. Instead, each input
 * element checks the few windows that cover it. If the element is a window's first maximum, the element receives that
 * window's gradient.
 */
function gatherGradient(x: Tensor, dy: Tensor, window: Window, hasRelu: boolean): Tensor {
  const { builder } = x;
  const { batchSize, inChannels } = window;
  const [height, width] = spatialAxes(window);
  const labels = range(height.filter * width.filter, 1).map((tap) => builder.constant(tap, 'i32'));
  const { value, label } = firstMaximum(x, window, labels);
  const winners = materialize(convert(hasRelu ? select(compare(value, '>', 0), label, 0) : label, 'ui8'));

  const cellCount = ({ before, input, stride }: SpatialAxis) => Math.ceil((before + input) / stride);
  const rows = cellCount(height);
  const columns = cellCount(width);
  const cells = [batchSize, rows, height.stride, columns, width.stride, inChannels];
  const overlaps = (axis: SpatialAxis, position: number) =>
    range(Math.ceil(axis.filter / axis.stride)).map((shift) => ({
      padding: [shift, cellCount(axis) - axis.output - shift] as const,
      tap: add(builder.iota(cells, position), shift * axis.stride),
    }));
  const terms = overlaps(height, 2).flatMap((row) =>
    overlaps(width, 4).map((column) => {
      const perCell = (pooled: Tensor) =>
        broadcast(pad(pooled, [[0, 0], row.padding, column.padding]), cells, [0, 1, 3, 5]);
      const own = add(add(mul(row.tap, width.filter), column.tap), 1);
      const isWinner = and(compare(column.tap, '<', width.filter), compare(perCell(winners), '==', own));
      return select(isWinner, f32(perCell(dy)), 0);
    }),
  );
  const padded = reshape(terms.reduce(add), [batchSize, rows * height.stride, columns * width.stride, inChannels]);
  // Materialize the result in dy's type. Otherwise XLA would store it in float32 for a following batch norm gradient.
  return materialize(convert(slice(padded, [0, height.before, width.before, 0], x.shape), dy.type));
}

function scatterGradient(x: Tensor, dy: Tensor, window: Window): Tensor {
  // Pad explicitly. With its built-in padding, select_and_scatter does not always select the first maximum.
  const padded = pad(f32(x), sliding(window).padding, -Infinity);
  const attributes = windowAttributes({ ...sliding(window), padding: x.shape.map(() => [0, 0]) });
  const dx = x.builder.op('select_and_scatter', [padded, f32(dy), x.builder.constant(0, 'f32')], padded, attributes, [
    region(['f32', 'f32'], (a, b) => compare(a, '>=', b)),
    region(['f32', 'f32'], add),
  ]);
  return slice(dx, [0, window.padInfo.top, window.padInfo.left, 0], x.shape);
}

function maxPoolGrad(hasRelu: boolean): Lowering {
  return ({ dy, input: x }: Inputs<'dy' | 'input'>, attrs: KernelAttrs) => {
    const window = poolWindow(x.shape, attrs);
    if (isUnrolled(window)) return gatherGradient(x, dy, window, hasRelu);
    const dx = scatterGradient(x, dy, window);
    return hasRelu ? reluGrad({ dy: dx, y: x }) : dx;
  };
}

export const poolings: Lowerings = {
  AvgPool: avgPool,
  AvgPoolGrad: avgPoolGrad,
  MaxPool: maxPool,
  MaxPoolGrad: maxPoolGrad(false),
  MaxPoolReluGrad: maxPoolGrad(true),
  MaxPoolWithArgmax: maxPoolWithArgmax,
};
