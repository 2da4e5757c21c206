import { type Format, filterFormats, logicalShape } from '../formats.ts';
import type { KernelAttrs } from '../kernel-call.ts';
import { convWindow } from '../window.ts';

/** A convolution or one of its gradients, numbered as in addon/convolution.h. */
const products = { forward: 0, inputGradient: 1, filterGradient: 2 } as const;
export type Product = keyof typeof products;

/** Kernels for which we call cuDNN ourselves on a GPU. */
const productOf: Readonly<Record<string, Product>> = {
  Conv2D: 'forward',
  FusedConv2D: 'forward',
  Conv2DBackpropInput: 'inputGradient',
  Conv2DBackpropFilter: 'filterGradient',
};

type Shape = readonly number[];

export const isChannelsFirst = (attrs: KernelAttrs): boolean => attrs['dataFormat'] === 'NCHW';

/** Format of the images that a kernel gets and returns. */
export const imageFormat = (attrs: KernelAttrs): Format => (isChannelsFirst(attrs) ? 'NCHW' : 'plain');

/** Format of the filter that a kernel gets or returns. Plain is TensorFlow's, HWIO. */
export const filterFormat = (attrs: KernelAttrs): Format => (attrs['filterFormat'] as Format | undefined) ?? 'plain';

/** Format in which cuDNN wants the filter for the images of a kernel. */
export const cudnnFilterFormat = (attrs: KernelAttrs): Format =>
  filterFormats[isChannelsFirst(attrs) ? 'NCHW' : 'NHWC'];

/** [n, h, w, c] of images, from their shape in memory. */
export const imageShape = (stored: Shape, attrs: KernelAttrs): number[] => logicalShape(stored, imageFormat(attrs));

/** [h, w, in, out] of a filter, from its shape in memory. */
export const filterShape = (stored: Shape, attrs: KernelAttrs): number[] => logicalShape(stored, filterFormat(attrs));

/**
 * Describes a convolution to the addon, see addon/convolution.h. `image` is [n, h, w, c], `filter` is [h, w, in, out]. Undefined if cuDNN
 * would return another size, or if a tensor is empty.
 */
export function convolutionNumbers(
  product: Product,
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
  const isWhole = height === w.outHeight && width === w.outWidth && filter[2] === w.inChannels;
  const sizes = [w.batchSize, w.inHeight, w.inWidth, w.inChannels, w.outHeight, w.outWidth, w.outChannels];
  if (!isWhole || sizes.includes(0)) return undefined;
  const window = [w.filterHeight, w.filterWidth, w.strideHeight, w.strideWidth, w.dilationHeight, w.dilationWidth];
  return [products[product], Number(isChannelsFirst(attrs)), ...sizes, ...window, top, bottom, left, right];
}

/** {@link convolutionNumbers} for a call of a kernel. `shapeOf` returns the shape of an input in memory. Undefined if we do not call cuDNN for it. */
export function numbersOfNode(
  kernel: string,
  shapeOf: (input: string) => Shape,
  attrs: KernelAttrs,
): number[] | undefined {
  const product = productOf[kernel];
  if (product === undefined) return undefined;
  const image = product === 'inputGradient' ? (attrs['inputShape'] as Shape) : imageShape(shapeOf('x'), attrs);
  const filter = product === 'filterGradient' ? (attrs['filterShape'] as Shape) : filterShape(shapeOf('filter'), attrs);
  return convolutionNumbers(product, image, filter, attrs);
}
