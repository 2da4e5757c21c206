import * as core from '@tensorflow/tfjs-core';
import { layers } from '@tensorflow/tfjs-layers';
import { withDropout } from '../../layers/dropout.ts';
import { override } from '../override.ts';

type Shape = (number | null)[];
type Shaped = { computeOutputShape: (input: Shape) => Shape };

interface Reshape extends Shaped {
  targetShape: Shape;
  fixUnknownDimension: (sizes: Shape, target: Shape) => Shape;
}

interface Conv1D extends Shaped {
  padding: string;
  kernelSize: number[];
  strides: number[];
  dilationRate: number[];
  call: (inputs: core.Tensor | core.Tensor[], options: object) => core.Tensor;
}

interface Dropout {
  rate: number;
  getNoiseShape: (input: core.Tensor) => Shape | null | undefined;
  call: (inputs: core.Tensor | core.Tensor[], options: { training?: boolean }) => core.Tensor | core.Tensor[];
}

interface Configured {
  getConfig: (this: Configured) => object;
}

interface Regularizer {
  apply: (x: core.Tensor) => core.Tensor;
}

const activityRegularizers = new WeakMap<object, Regularizer | null>();

export const activityRegularizerOf = (layer: object) => activityRegularizers.get(layer) ?? undefined;

/**
 * Patches layers that deviate from their documentation: reshape with a dimension of -1, conv1d with causal padding,
 * seeded dropout, activity regularizers, and configs that lose a setting.
 */
export function patchLayers(): void {
  patchConfigs();
  patchDropout();

  // TensorFlow.js refuses to call or to load a layer that has an activity regularizer. So hide it from the layer, and
  // thus from the export, which does not need it.
  Object.defineProperty(layers.Layer.prototype, 'activityRegularizer', {
    get: () => null,
    set(this: object, regularizer: Regularizer | null) {
      activityRegularizers.set(this, regularizer);
    },
  });

  const reshape = Object.getPrototypeOf(layers.reshape({ targetShape: [1] })) as Reshape;
  const reshaped = reshape.computeOutputShape;
  reshape.computeOutputShape = function patched(this: Reshape, input) {
    const [batch, ...sizes] = input as [number | null, ...Shape];
    if (sizes.includes(null)) return reshaped.call(this, input);
    return [batch, ...this.fixUnknownDimension(sizes, this.targetShape)];
  };

  const conv1d = Object.getPrototypeOf(layers.conv1d({ filters: 1, kernelSize: 1 })) as Conv1D;
  const { call, computeOutputShape } = conv1d;
  conv1d.computeOutputShape = function patched(this: Conv1D, input) {
    if (this.padding !== 'causal') return computeOutputShape.call(this, input);
    const [batch = null, steps = null] = input;
    const channels = computeOutputShape.call(this, input).at(-1) as number;
    return [batch, steps === null ? null : Math.ceil(steps / (this.strides[0] as number)), channels];
  };
  conv1d.call = function patched(this: Conv1D, inputs, options) {
    if (this.padding !== 'causal') return call.call(this, inputs, options);
    const before = ((this.kernelSize[0] as number) - 1) * (this.dilationRate[0] as number);
    const padded = core.pad([inputs].flat()[0] as core.Tensor, [
      [0, 0],
      [before, 0],
      [0, 0],
    ]);
    using _valid = override<Conv1D>(this, { padding: 'valid' });
    return call.call(this, padded, options);
  };
}

function patchDropout(): void {
  const dropout = Object.getPrototypeOf(layers.dropout({ rate: 0 })) as Dropout;
  // Ignore a dropout layer's own seed, and use the job's seed instead. With its own seed, the layer would drop the same
  // units in every step.
  Object.defineProperty(dropout, 'seed', { get: () => undefined, set: () => {} });

  // The tracer needs no numbers for a mask, and TensorFlow.js would draw one for each element of the input.
  const { call } = dropout;
  dropout.call = function patched(this: Dropout, inputs, options) {
    const [x, ...others] = [inputs].flat();
    const drops = options.training === true && this.rate > 0 && this.rate < 1;
    const masksEachElement = drops && others.length === 0 && !this.getNoiseShape(x!);
    return masksEachElement ? withDropout(x!, this.rate) : call.call(this, inputs, options);
  };
}

/** Adds the settings that TensorFlow.js omits when it saves a layer, if they are not the default. */
function patchConfigs(): void {
  const separable = layers.separableConv2d({ filters: 1, kernelSize: 1 });
  const conv1d = layers.conv1d({ filters: 1, kernelSize: 1 });
  const omitted = [
    { example: separable, setting: 'depthMultiplier' },
    { example: conv1d, setting: 'dataFormat' },
  ];
  for (const { example, setting } of omitted) {
    const prototype = Object.getPrototypeOf(example) as Configured;
    const { getConfig } = prototype;
    const byDefault: unknown = Reflect.get(example, setting);
    prototype.getConfig = function patched() {
      const value: unknown = Reflect.get(this, setting);
      return { ...getConfig.call(this), ...(value !== byDefault && { [setting]: value }) };
    };
  }

  // TensorFlow.js saves the regularizer as the constraint too, and such a config does not load.
  const depthwise = Object.getPrototypeOf(layers.depthwiseConv2d({ kernelSize: 1 })) as Configured;
  const { getConfig } = depthwise;
  depthwise.getConfig = function patched() {
    const constraint = Reflect.get(this, 'depthwiseConstraint') as core.serialization.Serializable | null;
    const depthwiseConstraint = constraint && { className: constraint.getClassName(), config: constraint.getConfig() };
    return { ...getConfig.call(this), depthwiseConstraint };
  };
}
