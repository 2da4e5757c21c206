import * as tf from '@tensorflow/tfjs-core';
import { initializers, type LayerVariable, type Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type Initializer, type LayerOptions } from './configured-layer.ts';

export interface RmsNormalizationOptions extends LayerOptions {
  /** Added to the mean square. Default: 1e-6. */
  epsilon?: number;
  /** Whether to multiply by 1 + gamma, with gamma starting at 0, as Gemma does. Default: false. */
  zeroCentered?: boolean;
  /** Whether to multiply by a learned scale, gamma. Default: true. */
  useScale?: boolean;
  /** Splits the features into this many equal groups, each with its own mean square. Default: 1. */
  numGroups?: number;
}

export class RmsNormalization extends ConfiguredLayer<RmsNormalizationOptions> {
  static readonly className = 'RmsNormalization';
  private normalize!: Normalization;

  override build(shape: Shape | Shape[]): void {
    const features = shape.at(-1);
    if (typeof features !== 'number')
      throw new TypeError(`${this.name} needs one input of [batchSize, …, features], not ${JSON.stringify(shape)}`);
    const { numGroups = 1 } = this.options;
    if (features % numGroups !== 0)
      throw new TypeError(`${this.name} cannot split ${features} features into ${numGroups} equal groups`);
    this.normalize = createRmsNorm(this.options, (initializer) => this.createWeight('gamma', [features], initializer));
    this.built = true;
  }

  protected forward([x]: [tf.Tensor]): tf.Tensor {
    return this.normalize(x);
  }
}

export type Normalization = (x: tf.Tensor) => tf.Tensor;

export function createRmsNorm(
  { epsilon = 1e-6, zeroCentered = false, useScale = true, numGroups = 1 }: RmsNormalizationOptions,
  createGamma: (initializer: Initializer) => LayerVariable,
): Normalization {
  const normalized: Normalization = (x) => {
    if (numGroups === 1) return normalize(x, epsilon);
    return tf.reshape(normalize(tf.reshape(x, [...x.shape.slice(0, -1), numGroups, -1]), epsilon), x.shape);
  };
  if (!useScale) return normalized;
  const gamma = createGamma(zeroCentered ? initializers.zeros() : initializers.ones());
  return (x) => tf.mul(normalized(x), zeroCentered ? tf.add(gamma.read(), 1) : gamma.read());
}

/** Computes y = r · x, where r = 1 / √(mean(x²) + ε). The custom gradient is dx = r · (dy − y · mean(dy · y)). */
function normalize(x: tf.Tensor, epsilon: number): tf.Tensor {
  return tf.customGrad((_x, save) => {
    const factor = tf.rsqrt(tf.add(tf.mean(tf.square(x), -1, true), epsilon));
    const value = tf.mul(x, factor);
    (save as tf.GradSaveFunc)([value, factor]);
    const gradFunc = (dy: tf.Tensor, saved: tf.Tensor[]) => {
      const [y, r] = saved as [tf.Tensor, tf.Tensor];
      return tf.mul(tf.sub(dy, tf.mul(y, tf.mean(tf.mul(dy, y), -1, true))), r);
    };
    return { value, gradFunc };
  })(x);
}
