import { type EpilogueAttrs, selu } from '../../../kernel-attributes.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { abs, add, and, clamp, compare, exp, max, mul, negate, type Operand, select, unary } from '../stablehlo/ops.ts';
import { convert, f32, widen } from '../stablehlo/types.ts';
import type { Inputs, Lowerings } from './lowering.ts';

const relu = (x: Tensor) => max(x, 0);
const relu6 = (x: Tensor) => clamp(x, 0, 6);
const sigmoid = (x: Tensor) => unary('logistic')(f32(x));
const leakyRelu = (x: Tensor, slope: Operand) => select(compare(x, '<', 0), mul(f32(x), slope), x);

function elu(x: Tensor, alpha = 1): Tensor {
  return select(compare(x, '>=', 0), x, mul(unary('exponential_minus_one')(f32(x)), alpha));
}

export type EpilogueInputs = Inputs<never, 'bias' | 'preluActivationWeights'>;

/**
 * Adds the bias to the `product` of a fused matmul or convolution, and then applies the activation. The bias is first
 * cast to the dtype of `product`, because XLA would not fuse the addition otherwise.
 */
export function epilogue(product: Tensor, inputs: EpilogueInputs, attrs: EpilogueAttrs): Tensor {
  const x = inputs.bias === undefined ? product : add(product, convert(inputs.bias, product.type));
  const { activation = 'linear', leakyreluAlpha = 0.2 } = attrs;
  if (activation === 'linear') return x;
  if (activation === 'leakyrelu') return leakyRelu(x, leakyreluAlpha);
  if (activation === 'prelu') return leakyRelu(x, inputs.preluActivationWeights as Tensor);
  return { relu, relu6, elu, sigmoid }[activation](x);
}

export function reluGrad({ dy, dy2, y }: Inputs<'dy' | 'y', 'dy2'>, { limit }: { limit?: number } = {}): Tensor {
  const isPositive = compare(y, '>', 0);
  const isActive = limit === undefined ? isPositive : and(isPositive, compare(y, '<', limit));
  return select(isActive, dy2 === undefined ? dy : add(dy, dy2), 0);
}

function step({ x }: Inputs<'x'>, { alpha = 0 }: { alpha?: number }): Tensor {
  const steps = select(compare(x, '>', 0), 1, x.builder.constant(alpha, widen(x).type));
  return select(compare(x, '!=', x), x, steps);
}

export const activations: Lowerings = {
  Elu: ({ x }: Inputs<'x'>) => elu(x),
  EluGrad: ({ dy, y }: Inputs<'dy' | 'y'>) => select(compare(y, '>=', 0), dy, mul(dy, add(f32(y), 1))),
  LeakyRelu: ({ x }: Inputs<'x'>, { alpha }: { alpha: number }) => leakyRelu(x, alpha),
  Prelu: ({ x, alpha }: Inputs<'x' | 'alpha'>) => leakyRelu(x, alpha),
  Relu: ({ x }: Inputs<'x'>) => relu(x),
  Relu6: ({ x }: Inputs<'x'>) => relu6(x),
  ReluGrad: reluGrad,
  Selu: ({ x }: Inputs<'x'>) => mul(elu(x, selu.alpha), selu.scale),
  Sigmoid: ({ x }: Inputs<'x'>) => sigmoid(x),
  Softplus: ({ x }: Inputs<'x'>) => add(relu(x), unary('log_plus_one')(exp(negate(abs(f32(x)))))),
  Step: step,
};
