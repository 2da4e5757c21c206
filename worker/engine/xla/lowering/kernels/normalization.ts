import { elementsOf } from '../../../tensor.ts';
import { add, div, max, mul, pow, rsqrt, square, sub } from '../stablehlo/arithmetic.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { range, reshape, sliceAxis } from '../stablehlo/movement.ts';
import { mean, reduceNeighbors, sum } from '../stablehlo/reduce.ts';
import { f32 } from '../stablehlo/types.ts';
import { type EpilogueAttrs, epilogue, reluGrad } from './activation.ts';
import { type Context, type Inputs, type Lowerings, trying } from './lowering.ts';

type BatchNormAttrs = EpilogueAttrs & { epsilon: number; momentum: number };
type Statistics = Inputs<'mean' | 'variance'>;
type MovingStatistics = Inputs<'movingMean' | 'movingVariance'>;
type BatchNormInputs = Inputs<'x' | 'gamma' | 'beta', 'residual'>;
type LrnAttrs = { depthRadius: number; bias: number; alpha: number; beta: number };

const batchAxes = (x: Tensor) => range(x.shape.length - 1);
const inverseDeviation = (variance: Tensor, epsilon: number) => rsqrt(add(f32(variance), epsilon));

/**
 * Mean and biased variance by channel. The one-pass formula E[x²] − E[x]² cancels if the mean is large, so float32 input
 * is shifted by its first sample. For bf16 input, the rounding of the input is the larger error.
 */
function statistics({ x }: Inputs<'x'>, _: unknown, { precision }: Context): [Tensor, Tensor] {
  const axes = batchAxes(x);
  if (precision === 'float32') return [mean(x, axes), mean(square(sub(x, mean(x, axes))), axes)];
  const moments = (values: Tensor): [Tensor, Tensor] => [
    mean(values, axes),
    max(sub(mean(square(values), axes), square(mean(values, axes))), 0),
  ];
  if (x.type === 'bf16' || trying('unshiftedStats')) return moments(f32(x));
  const corner = axes.reduce((rest, axis) => sliceAxis(rest, axis, 0, 1), x);
  const shift = reshape(corner, x.shape.slice(-1));
  const [offset, variance] = moments(sub(x, shift));
  return [add(offset, shift), variance];
}

function normalize(inputs: BatchNormInputs & Statistics, attrs: BatchNormAttrs): Tensor {
  const { x, gamma, beta, residual } = inputs;
  const scale = mul(gamma, inverseDeviation(inputs.variance, attrs.epsilon));
  const y = trying('foldMean')
    ? add(mul(x, scale), sub(beta, mul(inputs.mean, scale)))
    : add(mul(sub(f32(x), inputs.mean), scale), beta);
  return epilogue(residual === undefined ? y : add(y, residual), {}, attrs);
}

function movingAverages(inputs: MovingStatistics & Statistics, { momentum }: BatchNormAttrs): Tensor[] {
  const update = (average: Tensor, current: Tensor) => sub(average, mul(sub(f32(average), current), 1 - momentum));
  return [update(inputs.movingMean, inputs.mean), update(inputs.movingVariance, inputs.variance)];
}

/** See tfjs/lean-kernels/batch-norm.ts. */
function batchNormTraining(
  inputs: BatchNormInputs & MovingStatistics,
  attrs: BatchNormAttrs,
  context: Context,
): Tensor[] {
  const batch = statistics(inputs, attrs, context);
  const all = { ...inputs, mean: batch[0], variance: batch[1] };
  return [normalize(all, attrs), ...batch, ...movingAverages(all, attrs)];
}

function batchNormGrad(inputs: Inputs<'dy' | 'x' | 'gamma', 'y'> & Statistics, { epsilon }: BatchNormAttrs): Tensor[] {
  const { x, y, gamma } = inputs;
  const dy = f32(y === undefined ? inputs.dy : reluGrad({ dy: inputs.dy, y }));
  const count = elementsOf(x.shape.slice(0, -1));
  const inverse = inverseDeviation(inputs.variance, epsilon);
  const centered = sub(f32(x), inputs.mean);
  const dbeta = sum(dy, batchAxes(x));
  const dgamma = mul(sum(mul(dy, centered), batchAxes(x)), inverse);
  const projected = sub(sub(dy, div(dbeta, count)), mul(centered, mul(div(dgamma, count), inverse)));
  return [mul(projected, mul(gamma, inverse)), dgamma, dbeta];
}

function batchNormInference(
  inputs: Inputs<'x', 'scale' | 'offset'> & Statistics,
  attrs: { varianceEpsilon?: number },
): Tensor {
  const scale = mul(inverseDeviation(inputs.variance, attrs.varianceEpsilon ?? 1e-3), inputs.scale ?? 1);
  return add(mul(sub(f32(inputs.x), inputs.mean), scale), inputs.offset ?? 0);
}

/** The base of the denominator of local response normalization (Krizhevsky et al., 2012). */
function lrnBase(x: Tensor, { depthRadius, bias, alpha }: LrnAttrs): Tensor {
  return add(mul(reduceNeighbors('sum', square(f32(x)), 3, depthRadius, depthRadius), alpha), bias);
}

function lrnGrad({ x, y, dy }: Inputs<'x' | 'y' | 'dy'>, attrs: LrnAttrs): Tensor {
  const { depthRadius, alpha, beta } = attrs;
  const base = lrnBase(x, attrs);
  const neighbors = reduceNeighbors('sum', mul(dy, div(y, base)), 3, depthRadius, depthRadius);
  return sub(mul(dy, pow(base, -beta)), mul(x, mul(neighbors, 2 * alpha * beta)));
}

export const normalizations: Lowerings = {
  BatchNormApply: normalize,
  BatchNormMovingAverages: movingAverages,
  BatchNormStatistics: statistics,
  BatchNormTraining: batchNormTraining,
  BatchNormTrainingGrad: batchNormGrad,
  FusedBatchNorm: batchNormInference,
  LRN: ({ x }: Inputs<'x'>, attrs: LrnAttrs) => mul(x, pow(lrnBase(x, attrs), -attrs.beta)),
  LRNGrad: lrnGrad,
};
