import type { ElementType } from '../../../computation.ts';
import { dimensionNumbers, type Tensor } from './builder.ts';
import { sizeOf, transpose } from './movement.ts';
import { convert } from './types.ts';

/** The precision of the operands of matmuls and convolutions. They always accumulate in float32. */
export type Precision = 'float32' | 'tf32' | 'bfloat16';

export function operandType(precision: Precision): ElementType {
  return precision === 'bfloat16' ? 'bf16' : 'f32';
}

export function precisionConfig(precision: Precision): string {
  const level = `#stablehlo<precision ${precision === 'float32' ? 'HIGHEST' : 'DEFAULT'}>`;
  return `[${level}, ${level}]`;
}

/** A contraction such as `mk,kn->mn`. Each letter must appear in at least two of the three terms. */
export function einsum(
  equation: string,
  a: Tensor,
  b: Tensor,
  precision: Precision,
  type = operandType(precision),
): Tensor {
  const [left, right, output] = equation.split(/,|->/).map((term) => term.split('')) as [string[], string[], string[]];
  const shared = left.filter((letter) => right.includes(letter));
  const batch = shared.filter((letter) => output.includes(letter));
  const contracted = shared.filter((letter) => !output.includes(letter));
  const produced = [...batch, ...[...left, ...right].filter((letter) => !shared.includes(letter))];
  const axesIn = (term: string[], letters: string[]) => letters.map((letter) => term.indexOf(letter));
  const shape = produced.map((letter) =>
    left.includes(letter) ? sizeOf(a, left.indexOf(letter)) : sizeOf(b, right.indexOf(letter)),
  );
  const operands = [a, b].map((x) => convert(x, operandType(precision)));
  const attributes = {
    dot_dimension_numbers: dimensionNumbers('dot', {
      lhs_batching_dimensions: axesIn(left, batch),
      rhs_batching_dimensions: axesIn(right, batch),
      lhs_contracting_dimensions: axesIn(left, contracted),
      rhs_contracting_dimensions: axesIn(right, contracted),
    }),
    precision_config: precisionConfig(precision),
  };
  const product = a.builder.op('dot_general', operands, { shape, type }, attributes);
  return produced.join() === output.join() ? product : transpose(product, axesIn(produced, output));
}
