import type { TensorInfo } from '@tensorflow/tfjs-core';
import type { Device, Inputs, Kernels } from '../device.ts';

/**
 * Batch normalization in training, over all axes but the last (Ioffe and Szegedy, 2015).
 *
 * The input `x` has shape […, C]. The inputs `gamma`, `beta`, `movingMean` and `movingVariance` have shape [C]. The
 * optional input `residual` has the shape of `x`, and is added to the normalized values. If the attribute `activation`
 * is relu, a ReLU is applied last.
 *
 * The first output is `y`, with the shape of `x`. The next two outputs are the mean and the biased variance of the
 * batch, which the backward pass needs. The last two outputs are the updated moving mean and moving variance.
 */
function batchNorm(
  device: Device,
  inputs: Inputs<'x' | 'gamma' | 'beta' | 'movingMean' | 'movingVariance', 'residual'>,
  { epsilon, momentum, activation }: { epsilon: number; momentum: number; activation?: string },
): TensorInfo[] {
  const y = device.allocate(inputs.x.shape);
  const perChannel = Array.from({ length: 4 }, () => device.allocate(inputs.gamma.shape));
  if (!device.computes) return [y, ...perChannel];
  const x = device.floats(inputs.x);
  const target = device.floats(y);
  const residual = inputs.residual && device.floats(inputs.residual);
  const { mean, variance } = statisticsOf(x, device.floats(inputs.gamma).length);
  const moved = (average: TensorInfo, current: Float64Array) =>
    device.floats(average).map((value, c) => value - (value - current[c]!) * (1 - momentum));
  const statistics = [mean, variance, moved(inputs.movingMean, mean), moved(inputs.movingVariance, variance)];
  statistics.forEach((values, at) => device.floats(perChannel[at]!).set(values));
  const scale = scales(device.floats(inputs.gamma), variance, epsilon);
  const shift = Float64Array.from(device.floats(inputs.beta), (beta, c) => beta - mean[c]! * scale[c]!);
  const channels = scale.length;
  const isRectified = activation === 'relu';
  for (let at = 0; at < x.length; at += channels) {
    for (let c = 0; c < channels; c++) {
      const own = x[at + c]! * scale[c]! + shift[c]!;
      const value = residual === undefined ? own : Math.fround(own) + residual[at + c]!;
      target[at + c] = isRectified && value < 0 ? 0 : value;
    }
  }
  return [y, ...perChannel];
}

/**
 * Computes dx, dgamma and dbeta from dy, x, gamma and the batch statistics. If the input `y` is given, dy is first
 * masked by y > 0 to differentiate the fused ReLU.
 */
function batchNormGrad(
  device: Device,
  inputs: Inputs<'dy' | 'x' | 'gamma' | 'mean' | 'variance', 'y'>,
  { epsilon }: { epsilon: number },
): TensorInfo[] {
  const outputs = [inputs.x, inputs.gamma, inputs.gamma].map(({ shape }) => device.allocate(shape));
  if (!device.computes) return outputs;
  const [dx, dgamma, dbeta] = outputs.map((info) => device.floats(info)) as [Float32Array, Float32Array, Float32Array];
  const x = device.floats(inputs.x);
  const mean = device.floats(inputs.mean);
  const variance = device.floats(inputs.variance);
  const unmasked = device.floats(inputs.dy);
  const y = inputs.y && device.floats(inputs.y);
  const dy = y === undefined ? unmasked : unmasked.map((value, at) => (y[at]! > 0 ? value : 0));
  const channels = mean.length;
  const sum = new Float64Array(channels);
  const product = new Float64Array(channels);
  for (let at = 0; at < x.length; at += channels) {
    for (let c = 0; c < channels; c++) {
      sum[c]! += dy[at + c]!;
      product[c]! += dy[at + c]! * (x[at + c]! - mean[c]!);
    }
  }
  const scale = scales(device.floats(inputs.gamma), variance, epsilon);
  const rows = x.length / channels;
  // dx = scale · (dy − mean(dy) − (x − mean) · mean(dy · (x − mean)) / (variance + epsilon))
  const slope = product.map((value, c) => (-scale[c]! * value) / rows / (variance[c]! + epsilon));
  const offset = sum.map((value, c) => (-scale[c]! * value) / rows);
  for (let at = 0; at < x.length; at += channels) {
    for (let c = 0; c < channels; c++)
      dx[at + c] = scale[c]! * dy[at + c]! + slope[c]! * (x[at + c]! - mean[c]!) + offset[c]!;
  }
  dbeta.set(sum);
  dgamma.set(product.map((value, c) => value / Math.sqrt(variance[c]! + epsilon)));
  return outputs;
}

/** The mean and variance of each channel. Uses two passes, since one pass loses precision if the mean is large. */
function statisticsOf(x: Float32Array, channels: number): { mean: Float64Array; variance: Float64Array } {
  const rows = x.length / channels;
  const mean = new Float64Array(channels);
  const variance = new Float64Array(channels);
  for (let at = 0; at < x.length; at += channels) for (let c = 0; c < channels; c++) mean[c]! += x[at + c]!;
  for (let c = 0; c < channels; c++) mean[c]! /= rows;
  for (let at = 0; at < x.length; at += channels) {
    for (let c = 0; c < channels; c++) {
      const distance = x[at + c]! - mean[c]!;
      variance[c]! += distance * distance;
    }
  }
  for (let c = 0; c < channels; c++) variance[c]! /= rows;
  return { mean, variance };
}

function scales(gamma: Float32Array, variance: ArrayLike<number>, epsilon: number): Float64Array {
  return Float64Array.from(gamma, (value, c) => value / Math.sqrt(variance[c]! + epsilon));
}

export const batchNorms: Kernels = { BatchNormTraining: batchNorm, BatchNormTrainingGrad: batchNormGrad };
