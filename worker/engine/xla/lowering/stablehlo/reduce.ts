import { elementsOf } from '../../../tensor.ts';
import { add, and, div, max, min, mul, or } from './arithmetic.ts';
import { type Attributes, region, type Tensor } from './builder.ts';
import { otherAxes, type Padding, paddingText, range, type Shape, sizeOf } from './movement.ts';
import { f32, widen } from './types.ts';

const reducers = {
  sum: { combine: add, identity: 0 },
  product: { combine: mul, identity: 1 },
  max: { combine: max, identity: -Infinity },
  min: { combine: min, identity: Infinity },
  all: { combine: and, identity: 1 },
  any: { combine: or, identity: 0 },
};

export type Reducer = keyof typeof reducers;

/** Accumulates in the type of `x`, and drops `axes`. */
export function reduce(reducer: Reducer, x: Tensor, axes: readonly number[]): Tensor {
  const { combine, identity } = reducers[reducer];
  return reduceTogether([x], [identity], axes, combine)[0] as Tensor;
}

/** Reduces tensors of one shape in one pass. `combine` receives one scalar of each, twice. */
export function reduceTogether(
  tensors: readonly Tensor[],
  identities: readonly number[],
  axes: readonly number[],
  combine: (...scalars: Tensor[]) => Tensor | Tensor[],
): Tensor[] {
  const first = tensors[0] as Tensor;
  const shape = otherAxes(first, axes).map((axis) => sizeOf(first, axis));
  const types = tensors.map(({ type }) => type);
  return first.builder.variadic(
    'reduce',
    [...tensors, ...types.map((type, at) => first.builder.constant(identities[at] as number, type))],
    types.map((type) => ({ shape, type })),
    { dimensions: axes.toSorted((a, b) => a - b) },
    [region([...types, ...types], combine)],
  );
}

/** Accumulates in 32 bits. */
export function sum(x: Tensor, axes: readonly number[] = range(x.shape.length)): Tensor {
  return reduce('sum', widen(x), axes);
}

export function mean(x: Tensor, axes: readonly number[]): Tensor {
  return div(sum(f32(x), axes), elementsOf(axes.map((axis) => sizeOf(x, axis))));
}

/** One entry for each axis of the operand. */
export interface SlidingWindow {
  sizes: Shape;
  strides: Shape;
  padding: Padding;
}

export function windowAttributes({ sizes, strides, padding }: SlidingWindow): Attributes {
  return { window_dimensions: sizes, window_strides: strides, padding: paddingText(padding) };
}

export function reduceWindow(reducer: Reducer, x: Tensor, window: SlidingWindow): Tensor {
  const { combine, identity } = reducers[reducer];
  const { builder, type } = x;
  const shape = window.padding.map(([before, after], axis) => {
    const slack = before + sizeOf(x, axis) + after - (window.sizes[axis] as number);
    return Math.floor(slack / (window.strides[axis] as number)) + 1;
  });
  const operands = [x, builder.constant(identity, type)];
  return builder.op('reduce_window', operands, { shape, type }, windowAttributes(window), [
    region([type, type], combine),
  ]);
}

/** Reduces each element with its neighbors along `axis`. */
export function reduceNeighbors(reducer: Reducer, x: Tensor, axis: number, before: number, after: number): Tensor {
  const ones = x.shape.map(() => 1);
  const padding = x.shape.map((): [number, number] => [0, 0]).with(axis, [before, after]);
  return reduceWindow(reducer, x, { sizes: ones.with(axis, before + 1 + after), strides: ones, padding });
}

/** An inclusive scan. XLA rewrites this form to take linear time. */
export function scan(reducer: Reducer, x: Tensor, axis: number): Tensor {
  return reduceNeighbors(reducer, x, axis, sizeOf(x, axis) - 1, 0);
}
