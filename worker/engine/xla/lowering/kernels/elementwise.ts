import { elementTypes } from '../../../computation.ts';
import type { DType } from '../../../tensor.ts';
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
} from '../stablehlo/arithmetic.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { convert, f32, isFloat, widen } from '../stablehlo/types.ts';
import type { Inputs, Lowering, Lowerings } from './lowering.ts';

function ofOne(formula: (x: Tensor) => Tensor): Lowering {
  return ({ x }: Inputs<'x'>) => formula(x);
}

function ofTwo(formula: (a: Tensor, b: Tensor) => Tensor): Lowering {
  return ({ a, b }: Inputs<'a' | 'b'>) => formula(a, b);
}

const inFloat32 = (kind: string) => ofOne((x) => unary(kind)(f32(x)));
const rounding = (kind: string) => ofOne((x) => (isFloat(x) ? unary(kind)(x) : x));

/** The remainder with the sign of the divisor. */
function floorMod(a: Tensor, b: Tensor): Tensor {
  const truncated = remainder(a, b);
  const hasWrongSign = and(compare(truncated, '!=', 0), xor(compare(truncated, '<', 0), compare(b, '<', 0)));
  return select(hasWrongSign, add(truncated, b), truncated);
}

function floorDiv(a: Tensor, b: Tensor): Tensor {
  if (!isFloat(a) && !isFloat(b)) return div(sub(a, floorMod(a, b)), b);
  // XLA's division is approximate, so the quotient of an exact multiple may be just below the integer.
  const quotient = floor(div(f32(a), b));
  const next = add(quotient, 1);
  return select(compare(mul(next, b), '==', a), next, quotient);
}

function addN({ tensors }: { tensors: Tensor[] }): Tensor {
  return (tensors.length > 3 ? tensors.map(widen) : tensors).reduce(add);
}

export const elementwise: Lowerings = {
  Abs: ofOne(abs),
  Acos: inFloat32('chlo.acos'),
  Acosh: inFloat32('chlo.acosh'),
  Add: ofTwo(add),
  AddN: addN,
  Asin: inFloat32('chlo.asin'),
  Asinh: inFloat32('chlo.asinh'),
  Atan: inFloat32('chlo.atan'),
  Atan2: ofTwo(binary('atan2')),
  Atanh: inFloat32('chlo.atanh'),
  BitwiseAnd: ofTwo(and),
  Cast: ({ x }: Inputs<'x'>, { dtype }: { dtype: DType }) =>
    dtype === 'float32' && isFloat(x) ? x : convert(x, elementTypes[dtype]),
  Ceil: rounding('ceil'),
  ClipByValue: ({ x }: Inputs<'x'>, attrs: { clipValueMin: number; clipValueMax: number }) =>
    clamp(widen(x), attrs.clipValueMin, attrs.clipValueMax),
  Cos: inFloat32('cosine'),
  Cosh: inFloat32('chlo.cosh'),
  Equal: ofTwo((a, b) => compare(a, '==', b)),
  Erf: inFloat32('chlo.erf'),
  Exp: inFloat32('exponential'),
  Expm1: inFloat32('exponential_minus_one'),
  Floor: rounding('floor'),
  FloorDiv: ofTwo(floorDiv),
  Greater: ofTwo((a, b) => compare(a, '>', b)),
  GreaterEqual: ofTwo((a, b) => compare(a, '>=', b)),
  IsFinite: ofOne((x) => finite(f32(x))),
  IsInf: ofOne((x) => compare(abs(f32(x)), '==', Infinity)),
  IsNan: ofOne((x) => compare(x, '!=', x)),
  Less: ofTwo((a, b) => compare(a, '<', b)),
  LessEqual: ofTwo((a, b) => compare(a, '<=', b)),
  Log: inFloat32('log'),
  Log1p: inFloat32('log_plus_one'),
  LogicalAnd: ofTwo(and),
  LogicalNot: ofOne(unary('not')),
  LogicalOr: ofTwo(or),
  LogicalXor: ofTwo(xor),
  Maximum: ofTwo(max),
  Minimum: ofTwo(min),
  Mod: ofTwo(floorMod),
  Multiply: ofTwo(mul),
  Neg: ofOne(negate),
  NotEqual: ofTwo((a, b) => compare(a, '!=', b)),
  Pow: ofTwo(pow),
  RealDiv: ofTwo((a, b) => div(f32(a), b)),
  Reciprocal: ofOne((x) => div(1, f32(x))),
  Round: rounding('round_nearest_even'),
  Rsqrt: inFloat32('rsqrt'),
  Select: ({ condition, t, e }: Inputs<'condition' | 't' | 'e'>) => select(condition, t, e),
  Sign: ofOne(unary('sign')),
  Sin: inFloat32('sine'),
  Sinh: inFloat32('chlo.sinh'),
  Sqrt: inFloat32('sqrt'),
  Square: ofOne((x) => square(widen(x))),
  SquaredDifference: ofTwo((a, b) => square(sub(widen(a), b))),
  Sub: ofTwo(sub),
  Tan: inFloat32('tan'),
  Tanh: inFloat32('tanh'),
};
