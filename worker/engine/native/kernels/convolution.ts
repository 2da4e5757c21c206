import { convWindow, type Window } from '../../window.ts';
import { type Attributes, ints, text } from '../attributes.ts';
import { input, type Kernel } from '../kernel.ts';
import { finishFused } from './activation.ts';
import { withSmallConvolution } from './small-convolution.ts';

/** Strides, padding and dilations as attributes of TensorFlow's ops. */
export function windowAttributes(window: Window): Attributes {
  const { padInfo, strideHeight, strideWidth, dilationHeight, dilationWidth } = window;
  const explicit = padInfo.type === 'NUMBER' || padInfo.type === 'EXPLICIT';
  const { top, bottom, left, right } = padInfo;
  const spread = (height: number, width: number) => ints([1, height, width, 1]);
  const pads = [top, bottom, left, right];
  return {
    strides: spread(strideHeight, strideWidth),
    padding: text(explicit ? 'EXPLICIT' : padInfo.type),
    ...(explicit && { explicit_paddings: ints([0, 0, ...pads, 0, 0]) }),
    ...((dilationHeight !== 1 || dilationWidth !== 1) && { dilations: spread(dilationHeight, dilationWidth) }),
  };
}

const isDepthwise = (kernel: string) => kernel.includes('Depthwise');
const opFor = (kernel: string) => (isDepthwise(kernel) ? 'DepthwiseConv2dNative' : 'Conv2D');

const forward =
  (kernel: string): Kernel =>
  (ops, inputs, attrs) => {
    const [x, filter] = [input(inputs, 'x'), input(inputs, 'filter')];
    const window = convWindow(x.shape, filter.shape, attrs, isDepthwise(kernel));
    const out = { shape: window.outShape, dtype: x.dtype };
    return finishFused(ops, ops.one(opFor(kernel), [x, filter], out, windowAttributes(window)), inputs, attrs);
  };

const filterGradient =
  (kernel: string): Kernel =>
  (ops, inputs, attrs) => {
    const [x, dy] = [input(inputs, 'x'), input(inputs, 'dy')];
    const shape = attrs['filterShape'] as number[];
    const attributes = windowAttributes(convWindow(x.shape, shape, attrs, isDepthwise(kernel)));
    const sizes = ops.constant(shape, 'int32');
    return ops.one(`${opFor(kernel)}BackpropFilter`, [x, sizes, dy], { shape, dtype: x.dtype }, attributes);
  };

const inputGradient =
  (kernel: string): Kernel =>
  (ops, inputs, attrs) => {
    const [dy, filter] = [input(inputs, 'dy'), input(inputs, 'filter')];
    const shape = attrs['inputShape'] as number[];
    const attributes = windowAttributes(convWindow(shape, filter.shape, attrs, isDepthwise(kernel)));
    const sizes = ops.constant(shape, 'int32');
    return ops.one(`${opFor(kernel)}BackpropInput`, [sizes, filter, dy], { shape, dtype: dy.dtype }, attributes);
  };

const names = {
  forward: ['Conv2D', 'FusedConv2D', 'DepthwiseConv2dNative', 'FusedDepthwiseConv2D'],
  filter: ['Conv2DBackpropFilter', 'DepthwiseConv2dNativeBackpropFilter'],
  input: ['Conv2DBackpropInput', 'DepthwiseConv2dNativeBackpropInput'],
};

export const convolutions: ReadonlyMap<string, Kernel> = new Map([
  ...names.forward.map((name) => [name, withSmallConvolution(name, forward(name))] as const),
  ...names.filter.map((name) => [name, withSmallConvolution(name, filterGradient(name))] as const),
  ...names.input.map((name) => [name, withSmallConvolution(name, inputGradient(name))] as const),
]);
