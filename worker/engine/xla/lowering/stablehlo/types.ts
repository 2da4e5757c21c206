import type { ElementType } from '../../../computation.ts';
import type { Tensor } from './builder.ts';

const promotionOrder: readonly ElementType[] = ['i1', 'ui8', 'i32', 'ui32', 'bf16', 'f32'];

export function widestType(tensors: readonly Tensor[]): ElementType {
  return promotionOrder.findLast((type) => tensors.some((tensor) => tensor.type === type)) as ElementType;
}

export function isFloat({ type }: Tensor): boolean {
  return type === 'f32' || type === 'bf16';
}

export function convert(x: Tensor, type: ElementType): Tensor {
  return x.type === type ? x : x.builder.op('convert', [x], { shape: x.shape, type });
}

export function f32(x: Tensor): Tensor {
  return convert(x, 'f32');
}

/** Converts to the accumulation type: f32 for floats, i32 for integers and booleans. */
export function widen(x: Tensor): Tensor {
  return convert(x, isFloat(x) ? 'f32' : 'i32');
}
