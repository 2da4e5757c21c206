import type { KernelAttrs } from '../../kernel-call.ts';
import { poolWindow } from '../../window.ts';
import { type Attributes, ints } from '../attributes.ts';
import { input, type Kernel } from '../kernel.ts';
import { windowAttributes } from './convolution.ts';
import { encodeWindow } from './small-convolution.ts';

/** `shape` is [n, h, w, c]. */
function geometry(shape: readonly number[], attrs: KernelAttrs): { outShape: number[]; attributes: Attributes } {
  const window = poolWindow(shape, attrs);
  const ksize = ints([1, window.filterHeight, window.filterWidth, 1]);
  return { outShape: window.outShape, attributes: { ...windowAttributes(window), ksize } };
}

const pool =
  (op: string): Kernel =>
  (ops, inputs, attrs) => {
    const x = input(inputs, 'x');
    const { outShape, attributes } = geometry(x.shape, attrs);
    return ops.one(op, [x], { shape: outShape, dtype: x.dtype }, attributes);
  };

const maxPool: Kernel = (ops, inputs, attrs) => {
  const x = input(inputs, 'x');
  if (x.dtype !== 'float32') return pool('MaxPool')(ops, inputs, attrs);
  const window = poolWindow(x.shape, attrs);
  const size = [window.outHeight, window.outWidth];
  return ops.custom('MaxPool', { shape: window.outShape, dtype: x.dtype }, (addon, context) =>
    addon.maxPool(context, x.ref, encodeWindow(window), size),
  );
};

/** Drops the gradient of windows whose maximum is at most `floor`. A floor of 0 fuses a preceding ReLU. */
const maxGradient =
  (floor: number): Kernel =>
  (ops, inputs, attrs) => {
    const [image, dy] = [input(inputs, 'input'), input(inputs, 'dy')];
    const window = encodeWindow(poolWindow(image.shape, attrs));
    return ops.custom('MaxPoolGrad', image, (addon, context) =>
      addon.maxPoolGrad(context, image.ref, dy.ref, window, floor),
    );
  };

/** Needs only the input's shape, from the `inputShape` attribute or from the `input` that TensorFlow.js passes. */
const avgPoolGrad: Kernel = (ops, inputs, attrs) => {
  const dy = input(inputs, 'dy');
  const shape = (attrs['inputShape'] as number[] | undefined) ?? input(inputs, 'input').shape;
  const { attributes } = geometry(shape, attrs);
  return ops.one('AvgPoolGrad', [ops.constant(shape, 'int32'), dy], { shape, dtype: dy.dtype }, attributes);
};

export const poolings: ReadonlyMap<string, Kernel> = new Map([
  ['AvgPool', pool('AvgPool')],
  ['AvgPoolGrad', avgPoolGrad],
  ['MaxPool', maxPool],
  ['MaxPoolGrad', maxGradient(-Infinity)],
  ['MaxPoolReluGrad', maxGradient(0)],
]);
