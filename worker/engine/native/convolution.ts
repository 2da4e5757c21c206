import type { KernelAttrs } from '../kernel-call.ts';
import { convWindow } from '../window.ts';
import { type Format, filterFormats, logicalShape } from './formats.ts';

/** A convolution or one of its gradients, numbered as in addon/convolution.h. */
const passes = { forward: 0, inputGradient: 1, filterGradient: 2 } as const;
export type ConvolutionPass = keyof typeof passes;

/** Kernels that call cuDNN directly on a GPU. */
const passOf: Readonly<Record<string, ConvolutionPass>> = {
  Conv2D: 'forward',
  FusedConv2D: 'forward',
  Conv2DBackpropInput: 'inputGradient',
  Conv2DBackpropFilter: 'filterGradient',
};

type Shape = readonly number[];

export const isChannelsFirst = (attrs: KernelAttrs): boolean => attrs['dataFormat'] === 'NCHW';

/** Format of a kernel's input and output images. */
export const imageFormat = (attrs: KernelAttrs): Format => (isChannelsFirst(attrs) ? 'NCHW' : 'plain');

/** Format of a kernel's filter input or output. `plain` is TensorFlow's HWIO. */
export const filterFormat = (attrs: KernelAttrs): Format => (attrs['filterFormat'] as Format | undefined) ?? 'plain';

/** The filter format that cuDNN expects for a kernel's image format. */
export const cudnnFilterFormat = (attrs: KernelAttrs): Format =>
  filterFormats[isChannelsFirst(attrs) ? 'NCHW' : 'NHWC'];

/** Converts a stored image shape to [n, h, w, c]. */
export const imageShape = (stored: Shape, attrs: KernelAttrs): number[] => logicalShape(stored, imageFormat(attrs));

/** Converts a stored filter shape to [h, w, in, out]. */
export const filterShape = (stored: Shape, attrs: KernelAttrs): number[] => logicalShape(stored, filterFormat(attrs));

/**
 * Encodes a convolution for the addon; see addon/convolution.h. `image` is [n, h, w, c] and `filter` is [h, w, in,
 * out]. Returns undefined if cuDNN's output size would differ or a tensor is empty.
 */
export function encodeConvolution(
  pass: ConvolutionPass,
  image: Shape,
  filter: Shape,
  attrs: KernelAttrs,
): number[] | undefined {
  const w = convWindow(image, filter, attrs);
  const { top, bottom, left, right } = w.padInfo;
  const outputs = (size: number, pads: number, window: number, dilation: number, stride: number) =>
    Math.floor((size + pads - (window - 1) * dilation - 1) / stride) + 1;
  const [height, width] = [
    outputs(w.inHeight, top + bottom, w.filterHeight, w.dilationHeight, w.strideHeight),
    outputs(w.inWidth, left + right, w.filterWidth, w.dilationWidth, w.strideWidth),
  ];
  const isSupported = height === w.outHeight && width === w.outWidth && filter[2] === w.inChannels;
  const sizes = [w.batchSize, w.inHeight, w.inWidth, w.inChannels, w.outHeight, w.outWidth, w.outChannels];
  if (!isSupported || sizes.includes(0)) return undefined;
  const window = [w.filterHeight, w.filterWidth, w.strideHeight, w.strideWidth, w.dilationHeight, w.dilationWidth];
  return [passes[pass], Number(isChannelsFirst(attrs)), ...sizes, ...window, top, bottom, left, right];
}

/**
 * {@link encodeConvolution} for a kernel call. `shapeOf` returns an input's stored shape. Returns undefined if the
 * call does not use cuDNN directly.
 */
export function encodeConvolutionCall(
  kernel: string,
  shapeOf: (input: string) => Shape,
  attrs: KernelAttrs,
): number[] | undefined {
  const pass = passOf[kernel];
  if (pass === undefined) return undefined;
  const image = pass === 'inputGradient' ? (attrs['inputShape'] as Shape) : imageShape(shapeOf('x'), attrs);
  const filter = pass === 'filterGradient' ? (attrs['filterShape'] as Shape) : filterShape(shapeOf('filter'), attrs);
  return encodeConvolution(pass, image, filter, attrs);
}
