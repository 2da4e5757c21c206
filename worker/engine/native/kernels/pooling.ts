import type { KernelAttrs } from '../../kernel-call.ts';
import { elementsOf } from '../../tensor.ts';
import { poolWindow } from '../../window.ts';
import { type Attributes, ints } from '../attributes.ts';
import { imageFormat, imageShape, isChannelsFirst } from '../convolution.ts';
import { storedShape } from '../formats.ts';
import { input, type Kernel } from '../kernel.ts';
import type { Ops, Tensor } from '../ops.ts';
import { windowAttributes } from './convolution.ts';
import { encodeWindow } from './small-convolution.ts';

/** `shape` is [n, h, w, c]. */
function geometry(shape: readonly number[], attrs: KernelAttrs): { outShape: number[]; attributes: Attributes } {
  const window = poolWindow(shape, attrs);
  const first = isChannelsFirst(attrs);
  const { filterHeight, filterWidth } = window;
  const ksize = ints(first ? [1, 1, filterHeight, filterWidth] : [1, filterHeight, filterWidth, 1]);
  const outShape = storedShape(window.outShape, imageFormat(attrs));
  return { outShape, attributes: { ...windowAttributes(window, imageFormat(attrs)), ksize } };
}

const pool =
  (op: string): Kernel =>
  (ops, inputs, attrs) => {
    const x = input(inputs, 'x');
    const { outShape, attributes } = geometry(imageShape(x.shape, attrs), attrs);
    return ops.one(op, [x], { shape: outShape, dtype: x.dtype }, attributes);
  };

const maxPool: Kernel = (ops, inputs, attrs) => {
  const x = input(inputs, 'x');
  const isCustom = ops.device === 'cpu' || (ops.customOps.has('maxPool') && elementsOf(x.shape) < 2 ** 31);
  if (!isCustom || x.dtype !== 'float32') return pool('MaxPool')(ops, inputs, attrs);
  const window = poolWindow(imageShape(x.shape, attrs), attrs);
  const size = [window.outHeight, window.outWidth];
  const pooled = (image: Tensor, outShape: readonly number[]) =>
    ops.custom('MaxPool', { shape: outShape, dtype: image.dtype }, (addon, context) =>
      addon.maxPool(context, image.ref, encodeWindow(window), size),
    );
  if (!isChannelsFirst(attrs)) return pooled(x, window.outShape);
  const planes = asPlanes(ops, x);
  const output = pooled(planes, [planes.shape[0] as number, ...size, 1]);
  const result = ops.alias(output, storedShape(window.outShape, imageFormat(attrs)));
  for (const tensor of [planes, output]) ops.release(tensor);
  return result;
};

/** Drops the gradient of windows whose maximum is at most `floor`. A floor of 0 fuses a preceding ReLU. */
const maxGradient =
  (floor: number): Kernel =>
  (ops, inputs, attrs) => {
    const [image, dy] = [input(inputs, 'input'), input(inputs, 'dy')];
    const shape = imageShape(image.shape, attrs);
    const window = encodeWindow(poolWindow(shape, attrs));
    if (!isChannelsFirst(attrs)) return ops.maxPoolGrad(image, dy, window, floor);
    const planes = [image, dy].map((tensor) => asPlanes(ops, tensor)) as [Tensor, Tensor];
    const output = ops.maxPoolGrad(...planes, window, floor);
    const gradient = ops.alias(output, image.shape);
    for (const tensor of [...planes, output]) ops.release(tensor);
    return gradient;
  };

/** Views NCHW images as single-channel NHWC images: [n · c, h, w, 1]. */
function asPlanes(ops: Ops, tensor: Tensor): Tensor {
  const [n, c, h, w] = tensor.shape as [number, number, number, number];
  return ops.alias(tensor, [n * c, h, w, 1]);
}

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
