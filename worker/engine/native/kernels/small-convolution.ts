import type { KernelAttrs } from '../../kernel-call.ts';
import { elementsOf } from '../../tensor.ts';
import { convWindow, type Window } from '../../window.ts';
import { input, type Kernel, type KernelInputs } from '../kernel.ts';
import type { Ops, Tensor } from '../ops.ts';
import { finishFused } from './activation.ts';

/** The `window` of `Addon.maxPool`. */
export function encodeWindow(window: Window): number[] {
  const { filterHeight, filterWidth, strideHeight, strideWidth, padInfo } = window;
  return [filterHeight, filterWidth, strideHeight, strideWidth, padInfo.top, padInfo.left];
}

/** Largest filter, in elements, that fits in the L1 cache. TensorFlow is at least as fast for larger ones. */
const maxWeights = 4096;
const maxPixels = 128 * 128;

function isSmall(window: Window): boolean {
  const { inShape, outShape, inChannels, outChannels, filterHeight, filterWidth, padInfo } = window;
  return (
    filterHeight * filterWidth * inChannels * outChannels <= maxWeights &&
    window.inHeight * window.inWidth <= maxPixels &&
    elementsOf(inShape) > 0 &&
    elementsOf(outShape) > 0 &&
    window.dilationHeight === 1 &&
    window.dilationWidth === 1 &&
    padInfo.top < filterHeight &&
    padInfo.left < filterWidth
  );
}

type SmallKernel = (ops: Ops, inputs: KernelInputs, attrs: KernelAttrs) => Tensor | undefined;

const forward: SmallKernel = (ops, inputs, attrs) => {
  const [x, filter] = [input(inputs, 'x'), input(inputs, 'filter')];
  const window = convWindow(x.shape, filter.shape, attrs);
  if (!isSmall(window)) return undefined;
  const { outShape, outHeight, outWidth, outChannels } = window;
  const activation = (attrs['activation'] as string | undefined) ?? 'linear';
  const bias = inputs['bias'] as Tensor | undefined;
  const isFused = bias?.shape.join() === String(outChannels) && (activation === 'linear' || activation === 'relu');
  const end = [isFused && activation === 'relu', isFused ? bias.ref : undefined] as const;
  const out = ops.custom('Conv2D', { shape: outShape, dtype: x.dtype }, (addon, context) =>
    addon.smallConvolution(context, x.ref, filter.ref, encodeWindow(window), [outHeight, outWidth], ...end),
  );
  return isFused ? out : finishFused(ops, out, inputs, attrs);
};

const inputGradient: SmallKernel = (ops, inputs, attrs) => {
  const [dy, filter] = [input(inputs, 'dy'), input(inputs, 'filter')];
  const shape = attrs['inputShape'] as number[];
  const window = convWindow(shape, filter.shape, attrs);
  if (!isSmall(window) || window.strideHeight !== 1 || window.strideWidth !== 1) return undefined;
  return ops.custom('Conv2DBackpropInput', { shape, dtype: dy.dtype }, (addon, context) =>
    addon.smallConvolutionInputGrad(context, dy.ref, filter.ref, encodeWindow(window), shape.slice(1, 3)),
  );
};

const filterGradient: SmallKernel = (ops, inputs, attrs) => {
  const [x, dy] = [input(inputs, 'x'), input(inputs, 'dy')];
  const shape = attrs['filterShape'] as number[];
  const window = convWindow(x.shape, shape, attrs);
  if (!isSmall(window)) return undefined;
  return ops.custom('Conv2DBackpropFilter', { shape, dtype: x.dtype }, (addon, context) =>
    addon.smallConvolutionFilterGrad(context, x.ref, dy.ref, encodeWindow(window)),
  );
};

const smallKernels: Readonly<Record<string, SmallKernel>> = {
  Conv2D: forward,
  FusedConv2D: forward,
  Conv2DBackpropInput: inputGradient,
  Conv2DBackpropFilter: filterGradient,
};

/** Uses the custom CPU kernel for small filters and images, and `other` otherwise. */
export function withSmallConvolution(name: string, other: Kernel): Kernel {
  const kernel = smallKernels[name];
  if (kernel === undefined) return other;
  return (ops, inputs, attrs) => {
    if (attrs['dataFormat'] === 'NCHW') throw new TypeError('dataFormat NCHW is not supported; transpose to NHWC');
    return kernel(ops, inputs, attrs) ?? other(ops, inputs, attrs);
  };
}
