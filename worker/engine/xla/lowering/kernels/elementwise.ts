import { elementTypes } from '../../../computation.ts';
import type { DType } from '../../../tensor.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import {
  abs,
  add,
  and,
  binary,
  clamp,
  compare,
  div,
  finite,
  floor,
  max,
  min,
  mul,
  negate,
  or,
  pow,
  remainder,
  select,
  square,
  sub,
  unary,
  xor,
} from '../stablehlo/ops.ts';
import { convert, f32, isFloat, widen } from '../stablehlo/types.ts';
import type { Inputs, Lowering, Lowerings } from './lowering.ts';

function unaryLowering(formula: (x: Tensor) => Tensor): Lowering {
  return ({ x }: Inputs<'x'>) => formula(x);
}

function binaryLowering(formula: (a: Tensor, b: Tensor) => Tensor): Lowering {
  return ({ a, b }: Inputs<'a' | 'b'>) => formula(a, b);
}

const inFloat32 = (kind: string) => unaryLowering((x) => unary(kind)(f32(x)));
const rounding = (kind: string) => unaryLowering((x) => (isFloat(x) ? unary(kind)(x) : x));

/** The remainder with the sign of the divisor. */
function floorMod(a: Tensor, b: Tensor): Tensor {
  const truncated = remainder(a, b);
  const hasWrongSign = and(compare(truncated, '!=', 0), xor(compare(truncated, '<', 0), compare(b, '<', 0)));
  return select(hasWrongSign, add(truncated, b), truncated);
}

function floorDiv(a: Tensor, b: Tensor): Tensor {
  if (!isFloat(a) && !isFloat(b)) return div(sub(a, floorMod(a, b)), b);
  // XLA's division is approximate. If `a` is a multiple of `b`, `quotient` may therefore be too small by 1. So use
  // `quotient + 1` if multiplying it by `b` gives exactly `a`.
  const quotient = floor(div(f32(a), b));
  const next = add(quotient, 1);
  return select(compare(mul(next, b), '==', a), next, quotient);
}

function addN({ tensors }: { tensors: Tensor[] }): Tensor {
  return (tensors.length > 3 ? tensors.map(widen) : tensors).reduce(add);
}

export const elementwise: Lowerings = {
  Abs: unaryLowering(abs),
  Acos: inFloat32('chlo.acos'),
  Acosh: inFloat32('chlo.acosh'),
  Add: binaryLowering(add),
  AddN: addN,
  Asin: inFloat32('chlo.asin'),
  Asinh: inFloat32('chlo.asinh'),
  Atan: inFloat32('chlo.atan'),
  Atan2: binaryLowering(binary('atan2')),
  Atanh: inFloat32('chlo.atanh'),
  BitwiseAnd: binaryLowering(and),
  Cast: ({ x }: Inputs<'x'>, { dtype }: { dtype: DType }) =>
    dtype === 'float32' && isFloat(x) ? x : convert(x, elementTypes[dtype]),
  Ceil: rounding('ceil'),
  ClipByValue: ({ x }: Inputs<'x'>, attrs: { clipValueMin: number; clipValueMax: number }) =>
    clamp(widen(x), attrs.clipValueMin, attrs.clipValueMax),
  Cos: inFloat32('cosine'),
  Cosh: inFloat32('chlo.cosh'),
  Equal: binaryLowering((a, b) => compare(a, '==', b)),
  Erf: inFloat32('chlo.erf'),
  Exp: inFloat32('exponential'),
  Expm1: inFloat32('exponential_minus_one'),
  Floor: rounding('floor'),
  FloorDiv: binaryLowering(floorDiv),
  Greater: binaryLowering((a, b) => compare(a, '>', b)),
  GreaterEqual: binaryLowering((a, b) => compare(a, '>=', b)),
  IsFinite: unaryLowering((x) => finite(f32(x))),
  IsInf: unaryLowering((x) => compare(abs(f32(x)), '==', Infinity)),
  IsNan: unaryLowering((x) => compare(x, '!=', x)),
  Less: binaryLowering((a, b) => compare(a, '<', b)),
  LessEqual: binaryLowering((a, b) => compare(a, '<=', b)),
  Log: inFloat32('log'),
  Log1p: inFloat32('log_plus_one'),
  LogicalAnd: binaryLowering(and),
  LogicalNot: unaryLowering(unary('not')),
  LogicalOr: binaryLowering(or),
  LogicalXor: binaryLowering(xor),
  Maximum: binaryLowering(max),
  Minimum: binaryLowering(min),
  Mod: binaryLowering(floorMod),
  Multiply: binaryLowering(mul),
  Neg: unaryLowering(negate),
  NotEqual: binaryLowering((a, b) => compare(a, '!=', b)),
  Pow: binaryLowering(pow),
  RealDiv: binaryLowering((a, b) => div(f32(a), b)),
  Reciprocal: unaryLowering((x) => div(1, f32(x))),
  Round: rounding('round_nearest_even'),
  Rsqrt: inFloat32('rsqrt'),
  Select: ({ condition, t, e }: Inputs<'condition' | 't' | 'e'>) => select(condition, t, e),
  Sign: unaryLowering(unary('sign')),
  Sin: inFloat32('sine'),
  Sinh: inFloat32('chlo.sinh'),
  Sqrt: inFloat32('sqrt'),
  Square: unaryLowering((x) => square(widen(x))),
  SquaredDifference: binaryLowering((a, b) => square(sub(widen(a), b))),
  Sub: binaryLowering(sub),
  Tan: inFloat32('tan'),
  Tanh: inFloat32('tanh'),
};
