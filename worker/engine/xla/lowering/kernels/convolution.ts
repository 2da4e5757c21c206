import type { EpilogueAttrs } from '../../../kernel-attributes.ts';
import { elementsOf } from '../../../tensor.ts';
import { convWindow, type Window } from '../../../window.ts';
import type { Attributes, Tensor } from '../stablehlo/builder.ts';
import {
  einsum,
  operandType,
  type Precision,
  pad,
  paddingText,
  precisionConfig,
  reshape,
  reverse,
  type Shape,
  sizeOf,
  slice,
  sliceAxis,
  transpose,
} from '../stablehlo/ops.ts';
import { convert } from '../stablehlo/types.ts';
import { type EpilogueInputs, epilogue } from './activation.ts';
import type { Context, Inputs, Lowering, Lowerings } from './lowering.ts';
import { backwardPadding, forwardPadding, spatialAxes } from './spatial.ts';

/** Computes a convolution of NHWC images with an HWIO filter, and both gradients. The caller reshapes the results. */
interface Algorithm {
  forward: (x: Tensor, filter: Tensor) => Tensor;
  inputGradient: (dy: Tensor, filter: Tensor) => Tensor;
  filterGradient: (x: Tensor, dy: Tensor) => Tensor;
}

/** Emits convolutions that XLA's ConvRewriter maps to cuDNN's forward, backward-data and backward-filter kernels. */
function direct(window: Window, groups: number, precision: Precision): Algorithm {
  const type = operandType(precision);
  const strides = [window.strideHeight, window.strideWidth];
  const dilations = [window.dilationHeight, window.dilationWidth];
  const grouped = [window.filterHeight, window.filterWidth, window.inChannels / groups, window.outChannels];
  const convolve = (a: Tensor, b: Tensor, shape: Shape, layouts: string, attributes: Attributes) =>
    a.builder.op(
      'convolution',
      [convert(a, type), convert(b, type)],
      { shape, type },
      {
        dimension_numbers: `#stablehlo.conv<${layouts}>`,
        feature_group_count: groups,
        batch_group_count: 1,
        precision_config: precisionConfig(precision),
        ...attributes,
      },
    );
  return {
    forward: (x, filter) =>
      convolve(x, reshape(filter, grouped), window.outShape, '[b,0,1,f]x[0,1,i,o]->[b,0,1,f]', {
        padding: paddingText(forwardPadding(window)),
        window_strides: strides,
        rhs_dilation: dilations,
      }),
    inputGradient: (dy, filter) =>
      convolve(dy, reverse(convert(filter, type), [0, 1]), window.inShape, '[b,0,1,f]x[0,1,o,i]->[b,0,1,f]', {
        padding: paddingText(backwardPadding(window)),
        lhs_dilation: strides,
        rhs_dilation: dilations,
      }),
    filterGradient: (x, dy) =>
      convolve(x, dy, grouped, '[f,0,1,b]x[i,0,1,o]->[0,1,b,f]', {
        padding: paddingText(spatialAxes(window).map(({ before, after }) => [before, after])),
        window_strides: dilations,
        rhs_dilation: strides,
        feature_group_count: 1,
        batch_group_count: groups,
      }),
  };
}

/** Computes a convolution as a matmul. The filter windows must tile the image exactly, as in a patch embedding. */
function patchMatMul(window: Window, precision: Precision): Algorithm {
  const { batchSize, outHeight, outWidth, outChannels, filterHeight } = window;
  const bands = batchSize * outHeight;
  const patchRow = window.filterWidth * window.inChannels;
  const swap = (x: Tensor, a: number, b: number) =>
    filterHeight === 1 ? x : transpose(reshape(x, [bands, a, b, patchRow]), [0, 2, 1, 3]);
  const patches = (x: Tensor) => reshape(swap(x, filterHeight, outWidth), [bands * outWidth, filterHeight * patchRow]);
  const matrix = (x: Tensor) => reshape(x, [elementsOf(x.shape) / outChannels, outChannels]);
  return {
    forward: (x, filter) => einsum('pi,io->po', patches(x), matrix(filter), precision),
    inputGradient: (dy, filter) =>
      swap(einsum('po,io->pi', matrix(dy), matrix(filter), precision), outWidth, filterHeight),
    filterGradient: (x, dy) => einsum('pi,po->io', patches(x), matrix(dy), precision),
  };
}

/** Tensor cores need the number of channels to be a multiple of this value. */
const channelAlignment = 8;

/**
 * Rewrites a strided convolution as a convolution with stride 1 and more input channels. The new convolution can use
 * tensor cores, whereas the 3 channels of an RGB image are too few.
 */
function spaceToDepth(window: Window, precision: Precision): Algorithm {
  const { batchSize, inChannels, outChannels, filterShape } = window;
  const [height, width] = spatialAxes(window);
  const rows = Math.ceil(height.filter / height.stride);
  const columns = Math.ceil(width.filter / width.stride);
  const depth = height.stride * width.stride * inChannels;
  const aligned = Math.ceil(depth / channelAlignment) * channelAlignment;
  /** Space-to-depth: moves each stride × stride cell of pixels into the channel axis. The result has `shape`. */
  const fold = (x: Tensor, top: number, left: number, shape: Shape) => {
    const [n, h, w, c] = shape as [number, number, number, number];
    const bottom = h * height.stride - top - sizeOf(x, 1);
    const right = w * width.stride - left - sizeOf(x, 2);
    const padded = pad(convert(x, operandType(precision)), [
      [0, 0],
      [top, bottom],
      [left, right],
    ]);
    const cellRow = width.stride * sizeOf(x, 3);
    const cells = transpose(reshape(padded, [n * h, height.stride, w, cellRow]), [0, 2, 1, 3]);
    return reshape(
      pad(reshape(cells, [n * h * w, height.stride * cellRow]), [
        [0, 0],
        [0, c - height.stride * cellRow],
      ]),
      shape,
    );
  };
  const imageShape = [batchSize, height.output + rows - 1, width.output + columns - 1, aligned];
  const foldImage = (x: Tensor) => fold(x, height.before, width.before, imageShape);
  const folded = direct(
    convWindow(imageShape, [rows, columns, aligned, outChannels], { strides: 1, pad: 'valid' }),
    1,
    precision,
  );
  return {
    forward: (x, filter) => {
      const asImage = reshape(filter, [1, height.filter, width.filter, inChannels * outChannels]);
      return folded.forward(foldImage(x), fold(asImage, 0, 0, [1, rows, columns, aligned * outChannels]));
    },
    inputGradient: direct(window, 1, precision).inputGradient,
    filterGradient: (x, dy) => {
      const gradient = sliceAxis(folded.filterGradient(foldImage(x), dy), 2, 0, depth);
      const cells = reshape(gradient, [rows, columns, height.stride, width.stride * inChannels * outChannels]);
      const paddedShape = [rows * height.stride, columns * width.stride, inChannels, outChannels];
      return slice(reshape(transpose(cells, [0, 2, 1, 3]), paddedShape), [0, 0, 0, 0], filterShape);
    },
  };
}

function chooseAlgorithm(window: Window, isDepthwise: boolean, { precision }: Context): Algorithm {
  if (isDepthwise) return direct(window, window.inChannels, precision);
  const isTiling = spatialAxes(window).every(
    ({ filter, extent, stride, before, after }) =>
      filter === stride && extent === stride && before === 0 && after === 0,
  );
  // If the filter windows tile the image, as 1 × 1 filters do, use a matmul. A cuBLAS matmul is as fast as cuDNN, and
  // avoids seconds of autotuning per shape.
  if (isTiling) return patchMatMul(window, precision);
  const isStrided = spatialAxes(window).every(({ stride, dilation }) => stride > 1 && dilation === 1);
  if (isStrided && window.inChannels < channelAlignment) return spaceToDepth(window, precision);
  return direct(window, 1, precision);
}

function forward(isDepthwise: boolean): Lowering {
  return (inputs: Inputs<'x' | 'filter'> & EpilogueInputs, attrs: EpilogueAttrs, context) => {
    const window = convWindow(inputs.x.shape, inputs.filter.shape, attrs, isDepthwise);
    const product = chooseAlgorithm(window, isDepthwise, context).forward(inputs.x, inputs.filter);
    return epilogue(reshape(product, window.outShape), inputs, attrs);
  };
}

function inputGradient(isDepthwise: boolean): Lowering {
  return ({ dy, filter }: Inputs<'dy' | 'filter'>, attrs: { inputShape: Shape }, context) => {
    const window = convWindow(attrs.inputShape, filter.shape, attrs, isDepthwise);
    return reshape(chooseAlgorithm(window, isDepthwise, context).inputGradient(dy, filter), attrs.inputShape);
  };
}

function filterGradient(isDepthwise: boolean): Lowering {
  return ({ x, dy }: Inputs<'x' | 'dy'>, attrs: { filterShape: Shape }, context) => {
    const window = convWindow(x.shape, attrs.filterShape, attrs, isDepthwise);
    return reshape(chooseAlgorithm(window, isDepthwise, context).filterGradient(x, dy), attrs.filterShape);
  };
}

export const convolutions: Lowerings = {
  Conv2D: forward(false),
  Conv2DBackpropFilter: filterGradient(false),
  Conv2DBackpropInput: inputGradient(false),
  DepthwiseConv2dNative: forward(true),
  DepthwiseConv2dNativeBackpropFilter: filterGradient(true),
  DepthwiseConv2dNativeBackpropInput: inputGradient(true),
  FusedConv2D: forward(false),
  FusedDepthwiseConv2D: forward(true),
};
