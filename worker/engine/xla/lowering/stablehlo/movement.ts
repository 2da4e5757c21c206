import type { Tensor } from './builder.ts';
import { convert, widestType } from './types.ts';

export type Shape = readonly number[];

/** Elements before and after each axis. Negative amounts crop. */
export type Padding = readonly (readonly [number, number])[];

export function range(length: number, first = 0): number[] {
  return Array.from({ length }, (_, index) => first + index);
}

/** A negative `axis` counts from the end. */
export function sizeOf(x: Tensor, axis: number): number {
  return x.shape.at(axis) as number;
}

export function otherAxes(x: Tensor, axes: readonly number[]): number[] {
  return range(x.shape.length).filter((axis) => !axes.includes(axis));
}

export function paddingText(padding: Padding): string {
  return `dense<${JSON.stringify(padding)}> : tensor<${padding.length}x2xi64>`;
}

export function reshape(x: Tensor, shape: Shape): Tensor {
  return x.shape.join() === shape.join() ? x : x.builder.op('reshape', [x], { shape, type: x.type });
}

/** Axis i of `x` becomes axis `axes[i]`. By default, the last axes are aligned as in NumPy. */
export function broadcast(
  x: Tensor,
  shape: Shape,
  axes = range(x.shape.length, shape.length - x.shape.length),
): Tensor {
  if (x.shape.join() === shape.join()) return x;
  return x.builder.op('broadcast_in_dim', [x], { shape, type: x.type }, { broadcast_dimensions: axes });
}

export function transpose(x: Tensor, permutation: readonly number[]): Tensor {
  const shape = permutation.map((axis) => sizeOf(x, axis));
  return x.builder.op('transpose', [x], { shape, type: x.type }, { permutation });
}

export function reverse(x: Tensor, dimensions: readonly number[]): Tensor {
  return x.builder.op('reverse', [x], x, { dimensions });
}

/** `shape` is that of the result. */
export function slice(x: Tensor, begin: Shape, shape: Shape, strides: Shape = shape.map(() => 1)): Tensor {
  if (x.shape.join() === shape.join()) return x;
  const end = shape.map((size, axis) => (begin[axis] as number) + (size - 1) * (strides[axis] as number) + 1);
  return x.builder.op('slice', [x], { shape, type: x.type }, { start_indices: begin, limit_indices: end, strides });
}

export function sliceAxis(x: Tensor, axis: number, begin: number, size: number): Tensor {
  return slice(x, x.shape.map(() => 0).with(axis, begin), x.shape.with(axis, size));
}

export function unstack(x: Tensor, axis: number): Tensor[] {
  return range(sizeOf(x, axis)).map((index) => reshape(sliceAxis(x, axis, index, 1), x.shape.toSpliced(axis, 1)));
}

export function concatenate(tensors: readonly Tensor[], axis: number): Tensor {
  const first = tensors[0] as Tensor;
  if (tensors.length === 1) return first;
  const type = widestType(tensors);
  const size = tensors.reduce((total, tensor) => total + sizeOf(tensor, axis), 0);
  const operands = tensors.map((tensor) => convert(tensor, type));
  return first.builder.op('concatenate', operands, { shape: first.shape.with(axis, size), type }, { dimension: axis });
}

export function stack(tensors: readonly Tensor[], axis: number): Tensor {
  const expanded = tensors.map((tensor) => reshape(tensor, tensor.shape.toSpliced(axis, 0, 1)));
  return concatenate(expanded, axis);
}

/** Trailing axes that `padding` omits are unchanged. With `dilations`, the elements are first spaced that far apart. */
export function pad(x: Tensor, padding: Padding, value = 0, dilations: Shape = []): Tensor {
  const axes = x.shape.map((size, axis) => {
    const [low, high] = padding[axis] ?? [0, 0];
    const interior = (dilations[axis] ?? 1) - 1;
    return { low, high, interior, size: low + size + (size - 1) * interior + high };
  });
  if (axes.every(({ low, high, interior }) => low === 0 && high === 0 && interior === 0)) return x;
  const result = { shape: axes.map(({ size }) => size), type: x.type };
  return x.builder.op('pad', [x, x.builder.constant(value, x.type)], result, {
    edge_padding_low: axes.map(({ low }) => low),
    edge_padding_high: axes.map(({ high }) => high),
    interior_padding: axes.map(({ interior }) => interior),
  });
}

/** Stores `x` in memory, which keeps XLA from recomputing it in each of its consumers. */
export function materialize(x: Tensor): Tensor {
  return x.builder.op('optimization_barrier', [x], x);
}
