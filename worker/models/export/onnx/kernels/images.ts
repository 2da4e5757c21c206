import type { EpilogueAttrs } from '../../../../engine/kernel-attributes.ts';
import type { KernelAttrs } from '../../../../engine/kernel-call.ts';
import { elementsOf } from '../../../../engine/tensor.ts';
import { convWindow, poolWindow, type Window } from '../../../../engine/window.ts';
import { imageOf, isImage, reshape, scalar, type Tensor, valueOf } from '../builder.ts';
import type { Shape } from '../graph.ts';
import { type EpilogueInputs, epilogue } from './elementwise.ts';
import type { Context, Inputs, Translation, Translations } from './translation.ts';

function windowAttributes({ filterHeight, filterWidth, strideHeight, strideWidth, padInfo }: Window) {
  const { top, left, bottom, right } = padInfo;
  return {
    kernel_shape: [filterHeight, filterWidth],
    strides: [strideHeight, strideWidth],
    pads: [top, left, bottom, right],
  };
}

function convolution(isDepthwise: boolean): Translation {
  return (inputs: Inputs<'x' | 'filter'> & EpilogueInputs, attrs: KernelAttrs & EpilogueAttrs, context) => {
    const { builder, result } = context;
    const { x, filter, bias, ...others } = inputs;
    const window = convWindow(x.shape, filter.shape, attrs, isDepthwise);
    const { filterHeight, filterWidth, inChannels, outChannels, dilationHeight, dilationWidth } = window;
    const group = isDepthwise ? inChannels : 1;
    const weights = builder.filter(reshape(filter, [filterHeight, filterWidth, inChannels / group, outChannels]));
    const isPerChannel = bias?.shape.join() === String(outChannels);
    const operands = [builder.channelsFirst(x), weights, ...(isPerChannel ? [bias] : [])];
    const attributes = { ...windowAttributes(window), dilations: [dilationHeight, dilationWidth], group };
    const product = imageOf(builder.op('Conv', operands, attributes), result);
    return epilogue(product, { ...others, ...(bias && !isPerChannel && { bias }) }, attrs, context);
  };
}

/** A transposed convolution is traced as the gradient of a convolution's input. */
function transposedConvolution({ dy, filter }: Inputs<'dy' | 'filter'>, attrs: KernelAttrs, context: Context): Tensor {
  const { builder, result } = context;
  const { kernel_shape, strides, pads } = windowAttributes(convWindow(result.shape, filter.shape, attrs));
  const excess = [0, 1].map((axis) => {
    const covered = (dy.shape[axis + 1]! - 1) * strides[axis]! + kernel_shape[axis]!;
    return covered - pads[axis]! - result.shape[axis + 1]!;
  });
  const attributes = {
    kernel_shape,
    strides,
    pads: [...pads.slice(0, 2), ...excess.map((size) => Math.max(0, size))],
    output_padding: excess.map((size) => Math.max(0, -size)),
  };
  return imageOf(builder.op('ConvTranspose', [builder.channelsFirst(dy), builder.filter(filter)], attributes), result);
}

const pooling =
  (op: string): Translation =>
  ({ x }: Inputs<'x'>, attrs: KernelAttrs, { builder, result }) =>
    imageOf(builder.op(op, [builder.channelsFirst(x)], windowAttributes(poolWindow(x.shape, attrs))), result);

function batchNorm(
  { x, mean, variance, scale, offset }: Inputs<'x' | 'mean' | 'variance', 'scale' | 'offset'>,
  { varianceEpsilon = 0.001 }: { varianceEpsilon?: number },
  { builder, result }: Context,
): Tensor | string {
  const channels = x.shape.at(-1)!;
  const filled = (value: number): Tensor => ({
    shape: [channels],
    dtype: 'float32',
    source: { kind: 'fill', value, shape: [channels] },
  });
  const parameters = [scale ?? filled(1), offset ?? filled(0), mean, variance] as const;
  if (!parameters.every(({ shape }) => shape.at(-1) === channels && elementsOf(shape) === channels)) {
    const deviation = builder.op('Sqrt', [builder.op('Add', [variance, scalar(varianceEpsilon)])]);
    const normalized = builder.op('Div', [builder.op('Sub', [x, mean]), deviation]);
    return builder.op('Add', [builder.op('Mul', [normalized, parameters[0]]), parameters[1]]);
  }
  const vectors = parameters.map((each) => reshape(each, [channels]));
  const attributes = { epsilon: { float: varianceEpsilon } };
  if (isImage(x))
    return imageOf(builder.op('BatchNormalization', [builder.channelsFirst(x), ...vectors], attributes), result);
  const rows = reshape(x, [elementsOf(x.shape) / channels, channels]);
  return valueOf(builder.op('BatchNormalization', [rows, ...vectors], attributes), rows);
}

function resize(mode: 'linear' | 'nearest'): Translation {
  type Attrs = { size: Shape; alignCorners?: boolean; halfPixelCenters?: boolean };
  return ({ images }: Inputs<'images'>, { size, alignCorners, halfPixelCenters }: Attrs, { builder, result }) => {
    let coordinates = 'asymmetric';
    if (halfPixelCenters) coordinates = 'half_pixel';
    if (alignCorners) coordinates = 'align_corners';
    const attributes = {
      mode,
      coordinate_transformation_mode: coordinates,
      nearest_mode: coordinates === 'asymmetric' ? 'floor' : 'round_prefer_ceil',
    };
    const sizes = builder.sizes([images.shape[0]!, images.shape[3]!, ...size]);
    return imageOf(builder.op('Resize', [builder.channelsFirst(images), '', '', sizes], attributes), result);
  };
}

type ResponseAttrs = Record<'depthRadius' | 'bias' | 'alpha' | 'beta', number>;

function localResponseNorm({ x }: Inputs<'x'>, attrs: ResponseAttrs, { builder, result }: Context): Tensor {
  const size = 2 * attrs.depthRadius + 1;
  // ONNX divides alpha by the window's size, and TensorFlow does not.
  const attributes = {
    size,
    alpha: { float: attrs.alpha * size },
    beta: { float: attrs.beta },
    bias: { float: attrs.bias },
  };
  return imageOf(builder.op('LRN', [builder.channelsFirst(x)], attributes), result);
}

export const images: Translations = {
  AvgPool: pooling('AveragePool'),
  Conv2D: convolution(false),
  Conv2DBackpropInput: transposedConvolution,
  DepthwiseConv2dNative: convolution(true),
  FusedBatchNorm: batchNorm,
  FusedConv2D: convolution(false),
  FusedDepthwiseConv2D: convolution(true),
  LRN: localResponseNorm,
  MaxPool: pooling('MaxPool'),
  ResizeBilinear: resize('linear'),
  ResizeNearestNeighbor: resize('nearest'),
};
