import { elementsOf } from '../../tensor.ts';
import { bool, float, int } from '../attributes.ts';
import { input, type Kernel } from '../kernel.ts';
import type { Ops, Tensor } from '../ops.ts';

/**
 * Inference-mode batch normalization: x · factor + (offset − mean · factor),
 * with factor = scale / √(variance + epsilon).
 */
const batchNorm: Kernel = (ops, inputs, attrs) => {
  const x = input(inputs, 'x');
  const [mean, variance] = [input(inputs, 'mean'), input(inputs, 'variance')];
  const epsilon = ops.constant((attrs['varianceEpsilon'] as number | undefined) ?? 1e-3, 'float32');
  const shifted = ops.one('AddV2', [variance, epsilon], variance);
  const inverse = ops.one('Rsqrt', [shifted], variance, {}, [shifted]);
  const factor = times(ops, inverse, inputs['scale'] as Tensor | undefined);
  const centre = ops.one('Mul', [mean, factor], mean);
  const shift = minus(ops, inputs['offset'] as Tensor | undefined, centre);
  const scaled = ops.one('Mul', [x, factor], x);
  ops.release(factor);
  const out = ops.one('AddV2', [scaled, shift], x, {}, [scaled]);
  ops.release(shift);
  return out;
};

function times(ops: Ops, factor: Tensor, scale: Tensor | undefined): Tensor {
  return scale === undefined ? factor : ops.one('Mul', [factor, scale], factor, {}, [factor]);
}

/** offset − centre. `centre` is consumed. */
function minus(ops: Ops, offset: Tensor | undefined, centre: Tensor): Tensor {
  const negative = ops.one('Neg', [centre], centre, {}, [centre]);
  return offset === undefined ? negative : ops.one('AddV2', [negative, offset], negative, {}, [negative]);
}

/** Reshapes […, C] to [rows, 1, 1, C], because TensorFlow's op requires rank 4. */
function asImages(ops: Ops, x: Tensor): Tensor {
  const channels = x.shape.at(-1) as number;
  return ops.alias(x, [elementsOf(x.shape.slice(0, -1)), 1, 1, channels]);
}

/** rows + images. `rows` is consumed. */
function plus(ops: Ops, rows: Tensor, images: Tensor): Tensor {
  const flat = asImages(ops, images);
  const sum = ops.one('AddV2', [rows, flat], rows, {}, [rows]);
  ops.release(flat);
  return sum;
}

/** Moving average update: before − (before − batch) · (1 − momentum). */
function movingAverage(ops: Ops, before: Tensor, batch: Tensor, momentum: number): Tensor {
  const distance = ops.one('Sub', [before, batch], before);
  const delta = ops.one('Mul', [distance, ops.constant(1 - momentum, 'float32')], before, {}, [distance]);
  const after = ops.one('Sub', [before, delta], before);
  ops.release(delta);
  return after;
}

/** See tfjs/fused-kernels/batch-norm.ts. */
const batchNormTraining: Kernel = (ops, inputs, attrs) => {
  const [x, gamma, beta] = [input(inputs, 'x'), input(inputs, 'gamma'), input(inputs, 'beta')];
  const residual = inputs['residual'] as Tensor | undefined;
  const none = ops.constant([], 'float32');
  const flat = asImages(ops, x);
  const attributes = { epsilon: float(attrs['epsilon'] as number), is_training: bool(true) };
  // The last outputs are for TensorFlow's gradient. They are the mean and the biased variance.
  const outs = [flat, gamma, gamma, gamma, gamma, undefined];
  const output = ops.run('FusedBatchNormV3', [flat, gamma, beta, none, none], outs, attributes, []);
  const [rows, ofMoving, unbiased, mean, variance] = output as [Tensor, Tensor, Tensor, Tensor, Tensor];
  for (const tensor of [flat, ofMoving, unbiased]) ops.release(tensor);
  const summed = residual === undefined ? rows : plus(ops, rows, residual);
  const activated = attrs['activation'] === 'relu' ? ops.one('Relu', [summed], summed, {}, [summed]) : summed;
  const y = ops.alias(activated, x.shape);
  ops.release(activated);
  const momentum = attrs['momentum'] as number;
  const movedMean = movingAverage(ops, input(inputs, 'movingMean'), mean, momentum);
  return [y, mean, variance, movedMean, movingAverage(ops, input(inputs, 'movingVariance'), variance, momentum)];
};

/** See tfjs/fused-kernels/batch-norm.ts. */
const batchNormTrainingGrad: Kernel = (ops, inputs, attrs) => {
  const [upstream, x, gamma] = [input(inputs, 'dy'), input(inputs, 'x'), input(inputs, 'gamma')];
  const result = inputs['y'] as Tensor | undefined;
  const statistics = [input(inputs, 'mean'), input(inputs, 'variance')];
  const dy = result === undefined ? upstream : ops.one('ReluGrad', [upstream, result], upstream);
  const flat = [dy, x].map((tensor) => asImages(ops, tensor)) as [Tensor, Tensor];
  const attributes = { epsilon: float(attrs['epsilon'] as number), is_training: bool(true) };
  const outs = [flat[1], gamma, gamma, undefined, undefined];
  const given = [...flat, gamma, ...statistics, ops.constant([], 'float32')];
  const [rows, dgamma, dbeta] = ops.run('FusedBatchNormGradV3', given, outs, attributes, []) as [
    Tensor,
    Tensor,
    Tensor,
  ];
  const dx = ops.alias(rows, x.shape);
  for (const tensor of [...flat, rows]) ops.release(tensor);
  if (dy !== upstream) ops.release(dy);
  return [dx, dgamma, dbeta];
};

const settings = (attrs: Readonly<Record<string, unknown>>) => ({
  depth_radius: int(attrs['depthRadius'] as number),
  bias: float(attrs['bias'] as number),
  alpha: float(attrs['alpha'] as number),
  beta: float(attrs['beta'] as number),
});

const localResponse: Kernel = (ops, inputs, attrs) => {
  const x = input(inputs, 'x');
  return ops.one('LRN', [x], x, settings(attrs));
};

const localResponseGrad: Kernel = (ops, inputs, attrs) => {
  const [x, y, dy] = [input(inputs, 'x'), input(inputs, 'y'), input(inputs, 'dy')];
  return ops.one('LRNGrad', [dy, x, y], x, settings(attrs));
};

export const normalizations: ReadonlyMap<string, Kernel> = new Map([
  ['BatchNormTraining', batchNormTraining],
  ['BatchNormTrainingGrad', batchNormTrainingGrad],
  ['FusedBatchNorm', batchNorm],
  ['LRN', localResponse],
  ['LRNGrad', localResponseGrad],
]);
