import { type Tensor, tf } from '../engine/tf.ts';
import { GraphError } from '../errors/graph-error.ts';
import type { RandomInput } from './graph.ts';

/**
 * Infers the distribution of `sample`, a random tensor that was drawn with `seed`. The function draws a standard
 * uniform tensor and a standard normal tensor with the same seed. It then checks which of the two can be scaled and
 * shifted to equal `sample`.
 */
export function distributionOf(sample: Float32Array, seed: number): RandomInput['distribution'] {
  const shape = [sample.length];
  const uniform = fit(sample, tf.randomUniform(shape, 0, 1, 'float32', seed));
  const normal = fit(sample, tf.randomNormal(shape, 0, 1, 'float32', seed));
  // A sample of one or two values fits both distributions. In that case, choose the distribution whose parameters have
  // fewer digits, because users tend to pick round numbers.
  const isNormal = normal !== undefined && (uniform === undefined || digits(normal) < digits(uniform));
  if (isNormal) return { kind: 'normal', mean: normal.offset, stddev: normal.factor };
  if (uniform !== undefined) return { kind: 'uniform', min: uniform.offset, max: uniform.offset + uniform.factor };
  if (sample.length <= 2) {
    const problem = 'the model samples a tensor of only one or two values, whose distribution cannot be inferred';
    throw new GraphError(
      'unsupported',
      `${problem}; use a larger batch, or scale the result of tf.randomNormal(shape)`,
    );
  }
  throw new GraphError(
    'unsupported',
    'the model samples from a distribution other than uniform and normal; use tf.randomUniform or tf.randomNormal without a seed',
  );
}

const digits = ({ factor, offset }: { factor: number; offset: number }) => `${factor}${offset}`.length;

/** Solves sample = factor · reference + offset. Returns undefined if there is no solution. */
function fit(sample: Float32Array, reference: Tensor): { factor: number; offset: number } | undefined {
  const standard = reference.dataSync() as Float32Array;
  reference.dispose();
  const [low, high] = extremes(standard);
  const spread = (standard[high] as number) - (standard[low] as number);
  const factor = spread === 0 ? 1 : ((sample[high] as number) - (sample[low] as number)) / spread;
  const exact = spread === 0 ? 0 : (sample[low] as number) - factor * (standard[low] as number);
  const tolerance = 1e-5 * (Math.abs(factor) + Math.abs(exact) + 1e-30);
  const nice = { factor: rounded(factor), offset: rounded(exact) };
  // Also try the unrounded parameters, because the true value may be a number such as √2. Do not try them if the sample
  // has only one or two values, because they would then fit any distribution.
  const candidates = sample.length > 2 ? [nice, { factor, offset: exact }] : [nice];
  return candidates.find((fitted) =>
    sample.every((x, i) => Math.abs(x - fitted.factor * standard[i]! - fitted.offset) <= tolerance),
  );
}

function extremes(values: Float32Array): [number, number] {
  let low = 0;
  let high = 0;
  values.forEach((value, i) => {
    if (value < (values[low] as number)) low = i;
    if (value > (values[high] as number)) high = i;
  });
  return [low, high];
}

/** Rounds away the float32 error in a fitted parameter, to recover the number that the user's program specifies. */
function rounded(value: number): number {
  return Number(value.toPrecision(6)) === 0 || Math.abs(value) < 1e-7 ? 0 : Number(value.toPrecision(5));
}
