import type { EpilogueAttrs } from '../../../kernel-attributes.ts';
import { elementsOf } from '../../../tensor.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import {
  add,
  compare,
  div,
  max,
  mean,
  min,
  mul,
  pow,
  range,
  reduceNeighbors,
  reduceTogether,
  reshape,
  rsqrt,
  select,
  sliceAxis,
  square,
  sub,
} from '../stablehlo/ops.ts';
import { f32 } from '../stablehlo/types.ts';
import { epilogue, reluGrad } from './activation.ts';
import type { Context, Inputs, Lowerings } from './lowering.ts';

type BatchNormAttrs = EpilogueAttrs & { epsilon: number; momentum: number };
type Statistics = Inputs<'mean' | 'variance'>;
type MovingStatistics = Inputs<'movingMean' | 'movingVariance'>;
type BatchNormInputs = Inputs<'x' | 'gamma' | 'beta', 'residual'>;
type LrnAttrs = { depthRadius: number; bias: number; alpha: number; beta: number };

const batchAxes = (x: Tensor) => range(x.shape.length - 1);
const countOf = (x: Tensor) => elementsOf(x.shape.slice(0, -1));
const inverseDeviation = (variance: Tensor, epsilon: number) => rsqrt(add(f32(variance), epsilon));

/** Sums two tensors by channel in one reduction. XLA would only partly fuse two separate reductions. */
function channelSums(a: Tensor, b: Tensor): [Tensor, Tensor] {
  return reduceTogether([a, b], [0, 0], batchAxes(a), (a1, b1, a2, b2) => [add(a1, a2), add(b1, b2)]) as [
    Tensor,
    Tensor,
  ];
}

/**
 * Returns the mean and biased variance of each channel. If `precision` is float32, this takes two passes over `x`.
 * Otherwise it uses the one-pass formula E[x²] − E[x]², which is inaccurate if the mean is large. To reduce that error,
 * each channel is first shifted by subtracting its first value. If `x` is bf16, the shift is skipped, because bf16
 * values are too imprecise to benefit from it.
 */
function statistics({ x }: Inputs<'x'>, _: unknown, { precision }: Context): [Tensor, Tensor] {
  const axes = batchAxes(x);
  if (precision === 'float32') return [mean(x, axes), mean(square(sub(x, mean(x, axes))), axes)];
  const moments = (values: Tensor): [Tensor, Tensor] => {
    const [total, squares] = channelSums(values, square(values));
    const average = div(total, countOf(x));
    return [average, max(sub(div(squares, countOf(x)), square(average)), 0)];
  };
  if (x.type === 'bf16') return moments(f32(x));
  const corner = axes.reduce((rest, axis) => sliceAxis(rest, axis, 0, 1), x);
  const shift = reshape(corner, x.shape.slice(-1));
  const [offset, variance] = moments(sub(x, shift));
  return [add(offset, shift), variance];
}

function normalize(inputs: BatchNormInputs & Statistics, attrs: BatchNormAttrs): Tensor {
  const { x, gamma, beta, residual } = inputs;
  const scale = mul(gamma, inverseDeviation(inputs.variance, attrs.epsilon));
  const y = add(mul(sub(f32(x), inputs.mean), scale), beta);
  return epilogue(residual === undefined ? y : add(y, residual), {}, attrs);
}

function movingAverages(inputs: MovingStatistics & Statistics, { momentum }: BatchNormAttrs): Tensor[] {
  const update = (average: Tensor, current: Tensor) => sub(average, mul(sub(f32(average), current), 1 - momentum));
  return [update(inputs.movingMean, inputs.mean), update(inputs.movingVariance, inputs.variance)];
}

function batchNormTraining(
  inputs: BatchNormInputs & MovingStatistics,
  attrs: BatchNormAttrs,
  context: Context,
): Tensor[] {
  const batch = statistics(inputs, attrs, context);
  const all = { ...inputs, mean: batch[0], variance: batch[1] };
  return [normalize(all, attrs), ...batch, ...movingAverages(all, attrs)];
}

/** The gradient of batch normalization. If `y` is given, also backpropagates through a ReLU clipped at `limit`. */
function batchNormGrad(
  inputs: Inputs<'dy' | 'x' | 'gamma', 'y' | 'beta'> & Statistics,
  attrs: { epsilon: number; limit?: number },
): Tensor[] {
  const { x, y, gamma, beta } = inputs;
  const inverse = inverseDeviation(inputs.variance, attrs.epsilon);
  const scale = mul(gamma, inverse);
  const centered = sub(f32(x), inputs.mean);
  // Two passes below need `dy` with the ReLU's mask applied. They deliberately apply the mask with different ops, so
  // that each pass recomputes it. With identical ops, XLA would compute the masked `dy` once and keep it in memory.
  const masked = (applyMask: (margin: Tensor) => Tensor) => {
    if (y === undefined) return f32(inputs.dy);
    if (beta === undefined) return f32(reluGrad({ dy: inputs.dy, y }, attrs));
    const output = add(mul(centered, scale), beta);
    return applyMask(attrs.limit === undefined ? output : min(output, sub(attrs.limit, output)));
  };
  const reduced = masked((margin) => select(compare(margin, '>', 0), f32(inputs.dy), 0));
  const [dbeta, moment] = channelSums(reduced, mul(reduced, centered));
  const dgamma = mul(moment, inverse);
  const dy = masked((margin) => select(compare(margin, '<=', 0), 0, f32(inputs.dy)));
  const projected = sub(sub(dy, div(dbeta, countOf(x))), mul(centered, mul(div(dgamma, countOf(x)), inverse)));
  return [mul(projected, scale), dgamma, dbeta];
}

function batchNormInference(
  inputs: Inputs<'x', 'scale' | 'offset'> & Statistics,
  attrs: { varianceEpsilon?: number },
): Tensor {
  const scale = mul(inverseDeviation(inputs.variance, attrs.varianceEpsilon ?? 1e-3), inputs.scale ?? 1);
  return add(mul(sub(f32(inputs.x), inputs.mean), scale), inputs.offset ?? 0);
}

/** Local response normalization (Krizhevsky et al., 2012) divides `x` by this value raised to the power `beta`. */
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
