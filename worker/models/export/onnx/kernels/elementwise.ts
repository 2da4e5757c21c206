import { type EpilogueAttrs, selu } from '../../../../engine/kernel-attributes.ts';
import { type DType, elementsOf } from '../../../../engine/tensor.ts';
import {
  type Builder,
  dataTypes,
  imageOf,
  isImage,
  type Operand,
  reshape,
  scalar,
  type Tensor,
  valueOf,
} from '../builder.ts';
import type { Context, Inputs, Translation, Translations } from './translation.ts';

/** Gets the names of the operands. `constant` has the dtype of the first operand. */
type Formula = (names: [string, string, string], tools: Tools) => string;

interface Tools {
  op: Builder['op'];
  constant: (value: number) => Operand;
  dtype: DType;
}

/** Keeps images with their channels first, so that no transpose stands between two convolutions. */
function apply(operands: readonly Tensor[], formula: Formula, { builder, result }: Context): Tensor {
  const keepsLayout = result.shape.length === 4 && operands.some(isImage);
  const inLayout = (x: Tensor) => {
    if (!keepsLayout || x.shape.length === 0) return builder.nameOf(x);
    const isPerChannel = elementsOf(x.shape) === x.shape.at(-1);
    if (isPerChannel && !isImage(x)) return builder.nameOf(reshape(x, [x.shape.at(-1)!, 1, 1]));
    return builder.channelsFirst(reshape(x, [1, 1, 1, ...x.shape].slice(-4)));
  };
  const { dtype } = operands[0]!;
  const tools = { op: builder.op.bind(builder), constant: (value: number) => scalar(value, dtype), dtype };
  const name = formula(operands.map(inLayout) as [string, string, string], tools);
  return keepsLayout ? imageOf(name, result) : valueOf(name, result);
}

const unary =
  (formula: Formula): Translation =>
  ({ x }: Inputs<'x'>, _, context) =>
    apply([context.result.dtype === 'float32' ? context.builder.cast(x, 'float32') : x], formula, context);

const binary =
  (formula: Formula): Translation =>
  ({ a, b }: Inputs<'a' | 'b'>, _, context) =>
    apply([a, b], formula, context);

const direct =
  (name: string): Formula =>
  (names, { op }) =>
    op(name, names);

const relu6: Formula = ([x], { op, constant }) => op('Clip', [x, constant(0), constant(6)]);
const leakyRelu =
  (alpha: number): Formula =>
  ([x], { op }) =>
    op('LeakyRelu', [x], { alpha: { float: alpha } });
const prelu: Formula = ([x, alpha], { op, constant }) =>
  op('Where', [op('Less', [x, constant(0)]), op('Mul', [x, alpha]), x]);

/** As in Python, the quotient is rounded down, and the remainder has the sign of the divisor. */
const floorDiv: Formula = ([a, b], { op, dtype }) =>
  dtype === 'float32' ? op('Floor', [op('Div', [a, b])]) : op('Div', [op('Sub', [a, op('Mod', [a, b])]), b]);
const mod: Formula = (names, tools) => {
  const [a, b] = names;
  const { op, dtype } = tools;
  return dtype === 'float32' ? op('Sub', [a, op('Mul', [floorDiv(names, tools), b])]) : op('Mod', [a, b]);
};

const atan2: Formula = ([y, x], { op, constant }) => {
  const halfTurn = op('Where', [op('Less', [y, constant(0)]), constant(-Math.PI), constant(Math.PI)]);
  const isOrigin = op('And', [op('Equal', [x, constant(0)]), op('Equal', [y, constant(0)])]);
  const angle = op('Atan', [op('Div', [y, op('Where', [isOrigin, constant(1), x])])]);
  return op('Where', [op('Less', [x, constant(0)]), op('Add', [angle, halfTurn]), angle]);
};

export type EpilogueInputs = Inputs<never, 'bias' | 'preluActivationWeights'>;

/** Adds the bias of a fused matmul or convolution, and applies its activation. */
export function epilogue(product: Tensor, inputs: EpilogueInputs, attrs: EpilogueAttrs, context: Context): Tensor {
  const { activation = 'linear', leakyreluAlpha = 0.2 } = attrs;
  const x = inputs.bias === undefined ? product : apply([product, inputs.bias], direct('Add'), context);
  if (activation === 'linear') return x;
  if (activation === 'prelu') return apply([x, inputs.preluActivationWeights!], prelu, context);
  const formulas = {
    relu: direct('Relu'),
    relu6,
    elu: direct('Elu'),
    sigmoid: direct('Sigmoid'),
    leakyrelu: leakyRelu(leakyreluAlpha),
  };
  return apply([x], formulas[activation], context);
}

const sameNames =
  'Abs Acos Acosh Asin Asinh Atan Atanh Ceil Cos Cosh Elu Erf Exp Floor Log Neg Reciprocal Relu Round Sigmoid Sign Sin Sinh Softplus Sqrt Tan Tanh IsInf';

const binaryNames = {
  Add: 'Add',
  BitwiseAnd: 'BitwiseAnd',
  Equal: 'Equal',
  Greater: 'Greater',
  GreaterEqual: 'GreaterOrEqual',
  Less: 'Less',
  LessEqual: 'LessOrEqual',
  LogicalAnd: 'And',
  LogicalOr: 'Or',
  Maximum: 'Max',
  Minimum: 'Min',
  Multiply: 'Mul',
  Pow: 'Pow',
  RealDiv: 'Div',
  Sub: 'Sub',
};

export const elementwise: Translations = {
  ...Object.fromEntries(sameNames.split(' ').map((name) => [name, unary(direct(name))])),
  ...Object.fromEntries(Object.entries(binaryNames).map(([kernel, name]) => [kernel, binary(direct(name))])),
  AddN: ({ tensors }: { tensors: Tensor[] }, _, context) =>
    apply(tensors, (names, { op }) => names.reduce((sum, name) => op('Add', [sum, name])), context),
  Atan2: binary(atan2),
  Cast: ({ x }: Inputs<'x'>, _, context) =>
    apply([x], (names, { op }) => op('Cast', names, { to: dataTypes[context.result.dtype] }), context),
  ClipByValue: ({ x }: Inputs<'x'>, attrs: { clipValueMin: number; clipValueMax: number }, context) => {
    // An integer cannot hold an infinite bound.
    const limit = x.dtype === 'float32' ? Infinity : 2 ** 31 - 1;
    const bounds = [Math.max(attrs.clipValueMin, -limit), Math.min(attrs.clipValueMax, limit)];
    return apply([x], ([name], { op, constant }) => op('Clip', [name, ...bounds.map(constant)]), context);
  },
  Expm1: unary(([x], { op, constant }) => op('Sub', [op('Exp', [x]), constant(1)])),
  FloorDiv: binary(floorDiv),
  Gelu: ({ x }: Inputs<'x'>, { approximate }: { approximate: string }, context) =>
    apply([x], (names, { op }) => op('Gelu', names, { approximate }), context),
  IsFinite: unary(([x], { op }) => op('Not', [op('Or', [op('IsNaN', [x]), op('IsInf', [x])])])),
  IsNan: unary(direct('IsNaN')),
  LeakyRelu: ({ x }: Inputs<'x'>, { alpha }: { alpha: number }, context) => apply([x], leakyRelu(alpha), context),
  Log1p: unary(([x], { op, constant }) => op('Log', [op('Add', [x, constant(1)])])),
  LogicalNot: unary(direct('Not')),
  Mod: binary(mod),
  NotEqual: binary((names, { op }) => op('Not', [op('Equal', names)])),
  Prelu: ({ x, alpha }: Inputs<'x' | 'alpha'>, _, context) => apply([x, alpha], prelu, context),
  Relu6: unary(relu6),
  Rsqrt: unary(([x], { op }) => op('Reciprocal', [op('Sqrt', [x])])),
  Select: ({ condition, t, e }: Inputs<'condition' | 't' | 'e'>, _, context) =>
    apply([condition, t, e], direct('Where'), context),
  Selu: unary(([x], { op }) => op('Selu', [x], { alpha: { float: selu.alpha }, gamma: { float: selu.scale } })),
  Square: unary(([x], { op }) => op('Mul', [x, x])),
  SquaredDifference: binary((names, { op }) => {
    const difference = op('Sub', names);
    return op('Mul', [difference, difference]);
  }),
  Step: ({ x }: Inputs<'x'>, { alpha = 0 }: { alpha?: number }, context) => {
    const formula: Formula = ([name], { op, constant }) => {
      // NaN fails both comparisons, and stays.
      const unlessPositive = op('Where', [op('LessOrEqual', [name, constant(0)]), constant(alpha), name]);
      return op('Where', [op('Greater', [name, constant(0)]), constant(1), unlessPositive]);
    };
    return apply([x], formula, context);
  },
};
