import { broadcast_util } from '@tensorflow/tfjs-core';
import type { Tensor } from './builder.ts';
import { broadcast, type Shape } from './movement.ts';
import { convert, widestType } from './types.ts';

/** A number takes the type of the other operand, which must be a tensor. */
export type Operand = Tensor | number;

export function broadcastShape(a: Shape, b: Shape): Shape {
  return broadcast_util.assertAndGetBroadcastShape([...a], [...b]);
}

/** Type promotion and NumPy broadcasting. */
function promote(a: Operand, b: Operand, minShape: Shape = []): [Tensor, Tensor] {
  const tensors = [a, b].filter((operand) => typeof operand !== 'number');
  const { builder } = tensors[0] as Tensor;
  const type = widestType(tensors);
  const shape = tensors.map((tensor) => tensor.shape).reduce(broadcastShape, minShape);
  const fit = (x: Operand) =>
    typeof x === 'number' ? builder.constant(x, type, shape) : broadcast(convert(x, type), shape);
  return [fit(a), fit(b)];
}

export function unary(kind: string): (x: Tensor) => Tensor {
  return (x) => x.builder.op(kind, [x], x);
}

export function binary(kind: string): (a: Operand, b: Operand) => Tensor {
  return (a, b) => {
    const [left, right] = promote(a, b);
    return left.builder.op(kind, [left, right], left);
  };
}

export const abs = unary('abs');
export const exp = unary('exponential');
export const floor = unary('floor');
export const log = unary('log');
export const negate = unary('negate');
export const rsqrt = unary('rsqrt');
export const sqrt = unary('sqrt');

export const add = binary('add');
export const and = binary('and');
export const div = binary('divide');
export const max = binary('maximum');
export const min = binary('minimum');
export const mul = binary('multiply');
export const or = binary('or');
export const pow = binary('power');
export const remainder = binary('remainder');
export const sub = binary('subtract');
export const xor = binary('xor');

export function square(x: Tensor): Tensor {
  return mul(x, x);
}

export function clamp(x: Tensor, low: number, high: number): Tensor {
  return min(max(x, low), high);
}

const directions = { '==': 'EQ', '!=': 'NE', '<': 'LT', '<=': 'LE', '>': 'GT', '>=': 'GE' };

export function compare(a: Operand, relation: keyof typeof directions, b: Operand): Tensor {
  const [left, right] = promote(a, b);
  const attributes = { comparison_direction: `#stablehlo<comparison_direction ${directions[relation]}>` };
  return left.builder.op('compare', [left, right], { shape: left.shape, type: 'i1' }, attributes);
}

/** 0 ≤ index ≤ size − 1. */
export function inBounds(index: Tensor, size: number): Tensor {
  return and(compare(index, '>=', 0), compare(index, '<=', size - 1));
}

export function finite(x: Tensor): Tensor {
  return x.builder.op('is_finite', [x], { shape: x.shape, type: 'i1' });
}

export function select(condition: Tensor, onTrue: Operand, onFalse: Operand): Tensor {
  const [a, b] = promote(onTrue, onFalse, condition.shape);
  return a.builder.op('select', [broadcast(convert(condition, 'i1'), a.shape), a, b], a);
}
