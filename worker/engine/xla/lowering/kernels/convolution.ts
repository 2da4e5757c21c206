import { elementsOf } from '../../../tensor.ts';
import { convWindow, type Window } from '../../../window.ts';
import { add, mul } from '../stablehlo/arithmetic.ts';
import type { Attributes, Tensor } from '../stablehlo/builder.ts';
import { einsum, operandType, type Precision, precisionConfig } from '../stablehlo/dot.ts';
import {
  materialize,
  pad,
  paddingText,
  reshape,
  reverse,
  type Shape,
  slice,
  stack,
  transpose,
  unstack,
} from '../stablehlo/movement.ts';
import { sum } from '../stablehlo/reduce.ts';
import { convert, f32 } from '../stablehlo/types.ts';
import { type EpilogueAttrs, type EpilogueInputs, epilogue } from './activation.ts';
import { type Context, type Inputs, type Lowering, type Lowerings } from './lowering.ts';
import { backwardPadding, forwardPadding, imageStrides, spatialAxes, tapOffsets, taps } from './spatial.ts';

/** The three passes of one way to convolve NHWC images with an HWIO filter. Results need only the right size. */
interface Algorithm {
  forward: (x: Tensor, filter: Tensor) => Tensor;
  inputGradient: (dy: Tensor, filter: Tensor) => Tensor;
  filterGradient: (x: Tensor, dy: Tensor) => Tensor;
}

/** The forms that XLA's ConvRewriter maps to cuDNN's forward, backward-data and backward-filter convolutions. */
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

/** If the windows tile the image, as in a patch embedding, the convolution is a matmul. */
function patchMatMul(window: Window, precision: Precision): Algorithm {
  const { batchSize, outHeight, outWidth, outChannels, filterHeight } = window;
  const [bands, patchRow] = [batchSize * outHeight, window.filterWidth * window.inChannels];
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

/**
 * A depthwise convolution with a multiplier of 1 as one multiply-add for each tap, which XLA fuses into one loop. With
 * cuDNN's grouped kernels, the first step of MobileNetV2 took about 20 s in every process of a prototype.
 */
function shiftedProducts(window: Window, precision: Precision): Algorithm {
  const stored = (x: Tensor) => materialize(convert(x, operandType(precision)));
  const weightedSum = (shifted: Tensor[], filter: Tensor) => {
    const weights = unstack(reshape(filter, [shifted.length, window.inChannels]), 0);
    return stored(shifted.map((tap, at) => mul(f32(tap), weights[at] as Tensor)).reduce(add));
  };
  return {
    forward: (x, filter) => weightedSum(taps(stored(x), window, 0), filter),
    inputGradient: (dy, filter) => {
      const padded = pad(stored(dy), [[0, 0], ...backwardPadding(window)], 0, imageStrides(window));
      const shifted = tapOffsets(window).map((offset) => slice(padded, offset, window.inShape));
      return weightedSum(shifted.toReversed(), filter);
    },
    filterGradient: (x, dy) => {
      const sums = taps(stored(x), window, 0).map((tap) => sum(mul(f32(tap), stored(dy)), [0, 1, 2]));
      return stack(sums, 0);
    },
  };
}

function chooseAlgorithm(window: Window, isDepthwise: boolean, { precision }: Context): Algorithm {
  if (isDepthwise) {
    const { inChannels, outChannels } = window;
    return outChannels === inChannels ? shiftedProducts(window, precision) : direct(window, inChannels, precision);
  }
  const isTiling = spatialAxes(window).every(
    ({ filter, extent, stride, before, after }) =>
      filter === stride && extent === stride && before === 0 && after === 0,
  );
  const hasPatches = isTiling && window.filterHeight * window.filterWidth > 1;
  return hasPatches ? patchMatMul(window, precision) : direct(window, 1, precision);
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
