import * as core from '@tensorflow/tfjs-core';
import { withDropout } from '../../layers/dropout.ts';

type TensorOrLike = core.Tensor | core.TensorLike;

/** Like `tf.dropout`, but ignores the `seed` argument. With a fixed seed, every step would get the same mask. */
const dropout: typeof core.dropout = (x, rate, noiseShape) =>
  x instanceof core.Tensor && noiseShape === undefined ? withDropout(x, rate) : core.dropout(x, rate, noiseShape);

/** A differentiable version of `tf.divNoNan`. The gradient is 0 for elements with b = 0. */
function divNoNan(a: TensorOrLike, b: TensorOrLike): core.Tensor {
  const isZero = core.equal(b, 0);
  const quotient = core.div(a, core.where(isZero, core.onesLike(b), b));
  return core.where<core.Tensor>(isZero, core.zerosLike(quotient), quotient);
}

/** Like `tf.conv1d`, but pads `x` beforehand. `tf.conv1d` runs a 2D convolution and wrongly pads the height as well. */
const conv1d: typeof core.conv1d = (x, filter, stride, pad, ...others) => {
  if (typeof pad !== 'number' || pad === 0) return core.conv1d(x, filter, stride, pad, ...others);
  const given: core.Tensor = x instanceof core.Tensor ? x : core.tensor(x);
  const sides: [number, number][] = [
    [0, 0],
    [pad, pad],
    [0, 0],
  ];
  const padded = core.pad(given, sides.slice(-given.rank)) as Extract<typeof x, core.Tensor>;
  return core.conv1d(padded, filter, stride, 0, ...others);
};

type FusedSettings = Parameters<typeof core.fused.conv2d>[0];

/** The fused convolutions leave `dimRoundingMode` out of their gradients, so these compute each part on its own. */
const unfusedIfRounded = (fused: typeof core.fused.conv2d, convolve: typeof core.conv2d) =>
  ((settings: FusedSettings) => {
    const { x, filter, strides, pad, dataFormat, dilations, dimRoundingMode, bias, activation = 'linear' } = settings;
    if (dimRoundingMode === undefined || dataFormat === 'NCHW') return fused(settings);
    const product = convolve(x, filter, strides, pad, dataFormat, dilations, dimRoundingMode);
    const biased = bias === undefined ? product : core.add(product, bias);
    const { preluActivationWeights, leakyreluAlpha } = settings;
    return core.backend_util.applyActivation(biased, activation, preluActivationWeights, leakyreluAlpha);
  }) as typeof fused;

/**
 * A version of `tf.randomUniform` that can be traced. The tracer infers a random tensor's bounds from its values, which
 * fails for integers and for fewer than three values. In these cases, this version samples in [0, 1) and then rescales.
 */
const randomUniform = ((shape, min = 0, max = 1, dtype = 'float32', seed) => {
  const canInferBounds = dtype === 'float32' && core.util.sizeFromShape(shape) > 2;
  if (canInferBounds || dtype === 'bool' || seed !== undefined) return core.randomUniform(shape, min, max, dtype, seed);
  const stretched = core.add(core.mul(core.randomUniform(shape), max - min), min);
  return core.cast(dtype === 'int32' ? core.floor(stretched) : stretched, dtype);
}) as typeof core.randomUniform;

const randomUniformInt: typeof core.randomUniformInt = (shape, min, max, seed) =>
  seed === undefined ? randomUniform(shape, min, max, 'int32') : core.randomUniformInt(shape, min, max, seed);

/** Replacements for TensorFlow.js ops that deviate from their documentation. */
export const patchedOps = {
  conv1d,
  divNoNan: divNoNan as typeof core.divNoNan,
  dropout,
  fused: {
    ...core.fused,
    conv2d: unfusedIfRounded(core.fused.conv2d, core.conv2d),
    depthwiseConv2d: unfusedIfRounded(core.fused.depthwiseConv2d as typeof core.fused.conv2d, core.depthwiseConv2d),
  },
  randomUniform,
  randomUniformInt,
};
