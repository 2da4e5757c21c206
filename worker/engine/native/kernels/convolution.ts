import type { KernelAttrs } from '../../kernel-call.ts';
import { convWindow, type Window } from '../../window.ts';
import { type Attributes, ints, text } from '../attributes.ts';
import {
  type ConvolutionPass,
  cudnnFilterFormat,
  encodeConvolution,
  filterFormat,
  filterShape,
  imageFormat,
  imageShape,
} from '../convolution.ts';
import { type Format, permutation, storedShape } from '../formats.ts';
import { input, type Kernel } from '../kernel.ts';
import type { Ops, Spec, Tensor } from '../ops.ts';
import { finishFused } from './activation.ts';
import { withSmallConvolution } from './small-convolution.ts';

/** Strides, padding and dilations as attributes of TensorFlow's ops. */
export function windowAttributes(window: Window, images: Format): Attributes {
  const channelsFirst = images === 'NCHW';
  const { padInfo, strideHeight, strideWidth, dilationHeight, dilationWidth } = window;
  const explicit = padInfo.type === 'NUMBER' || padInfo.type === 'EXPLICIT';
  const { top, bottom, left, right } = padInfo;
  const spread = (height: number, width: number) => ints(channelsFirst ? [1, 1, height, width] : [1, height, width, 1]);
  const pads = [top, bottom, left, right];
  return {
    strides: spread(strideHeight, strideWidth),
    padding: text(explicit ? 'EXPLICIT' : padInfo.type),
    ...(explicit && { explicit_paddings: ints(channelsFirst ? [0, 0, 0, 0, ...pads] : [0, 0, ...pads, 0, 0]) }),
    ...((dilationHeight !== 1 || dilationWidth !== 1) && { dilations: spread(dilationHeight, dilationWidth) }),
    ...(channelsFirst && { data_format: text('NCHW') }),
  };
}

const isDepthwise = (kernel: string) => kernel.includes('Depthwise');
const usesCudnn = (ops: Ops, kernel: string) => ops.device === 'gpu' && !isDepthwise(kernel);
const opFor = (kernel: string) => (isDepthwise(kernel) ? 'DepthwiseConv2dNative' : 'Conv2D');

/** Calls cuDNN directly. Undefined if TensorFlow's op must be used. `image` and `filter` are logical shapes. */
function convolveWithCudnn(
  ops: Ops,
  pass: ConvolutionPass,
  [image, filter]: readonly [readonly number[], readonly number[]],
  attrs: KernelAttrs,
  given: readonly [Tensor, Tensor],
  out: Spec,
): Tensor | undefined {
  if (given.some(({ dtype }) => dtype !== 'float32')) return undefined;
  const convolution = ops.prepared(attrs, image, filter, () => encodeConvolution(pass, image, filter, attrs));
  if (convolution === undefined) return undefined;
  return ops.convolve(convolution, given, out, attrs);
}

/** Runs `body` with the filter in format `to`, using a temporary transposed copy if necessary. */
function withFilter<T>(ops: Ops, filter: Tensor, attrs: KernelAttrs, to: Format, body: (filter: Tensor) => T): T {
  const from = filterFormat(attrs);
  if (from === to) return body(filter);
  const copy = reordered(ops, filter, filterShape(filter.shape, attrs), from, to, []);
  const output = body(copy);
  ops.release(copy);
  return output;
}

function reordered(
  ops: Ops,
  filter: Tensor,
  shape: readonly number[],
  from: Format,
  to: Format,
  consumed: readonly Tensor[],
): Tensor {
  const out = { shape: storedShape(shape, to), dtype: filter.dtype };
  return ops.one('Transpose', [filter, ops.constant(permutation(from, to), 'int32')], out, {}, consumed);
}

const forward =
  (kernel: string): Kernel =>
  (ops, inputs, attrs) => {
    const [x, filter] = [input(inputs, 'x'), input(inputs, 'filter')];
    const shapes = [imageShape(x.shape, attrs), filterShape(filter.shape, attrs)] as const;
    const window = convWindow(...shapes, attrs, isDepthwise(kernel));
    const out = { shape: storedShape(window.outShape, imageFormat(attrs)), dtype: x.dtype };
    const custom = usesCudnn(ops, kernel)
      ? withFilter(ops, filter, attrs, cudnnFilterFormat(attrs), (f) =>
          convolveWithCudnn(ops, 'forward', shapes, attrs, [x, f], out),
        )
      : undefined;
    const attributes = () => windowAttributes(window, imageFormat(attrs));
    const output =
      custom ?? withFilter(ops, filter, attrs, 'plain', (f) => ops.one(opFor(kernel), [x, f], out, attributes()));
    return finishFused(ops, output, inputs, attrs);
  };

const filterGradient =
  (kernel: string): Kernel =>
  (ops, inputs, attrs) => {
    const [x, dy] = [input(inputs, 'x'), input(inputs, 'dy')];
    const shape = attrs['filterShape'] as number[];
    const shapes = [imageShape(x.shape, attrs), shape] as const;
    const specOf = (format: Format) => ({ shape: storedShape(shape, format), dtype: x.dtype });
    const finished = (output: Tensor, format: Format) => {
      const target = filterFormat(attrs);
      return format === target ? output : reordered(ops, output, shape, format, target, [output]);
    };
    const format = cudnnFilterFormat(attrs);
    const custom = usesCudnn(ops, kernel)
      ? convolveWithCudnn(ops, 'filterGradient', shapes, attrs, [x, dy], specOf(format))
      : undefined;
    if (custom !== undefined) return finished(custom, format);
    const attributes = windowAttributes(convWindow(...shapes, attrs, isDepthwise(kernel)), imageFormat(attrs));
    const sizes = ops.constant(shape, 'int32');
    return finished(ops.one(`${opFor(kernel)}BackpropFilter`, [x, sizes, dy], specOf('plain'), attributes), 'plain');
  };

const inputGradient =
  (kernel: string): Kernel =>
  (ops, inputs, attrs) => {
    const [dy, filter] = [input(inputs, 'dy'), input(inputs, 'filter')];
    const shape = attrs['inputShape'] as number[];
    const shapes = [shape, filterShape(filter.shape, attrs)] as const;
    const out = { shape: storedShape(shape, imageFormat(attrs)), dtype: dy.dtype };
    const custom = usesCudnn(ops, kernel)
      ? withFilter(ops, filter, attrs, cudnnFilterFormat(attrs), (f) =>
          convolveWithCudnn(ops, 'inputGradient', shapes, attrs, [dy, f], out),
        )
      : undefined;
    if (custom !== undefined) return custom;
    const attributes = windowAttributes(convWindow(...shapes, attrs, isDepthwise(kernel)), imageFormat(attrs));
    const sizes = ops.constant(out.shape, 'int32');
    return withFilter(ops, filter, attrs, 'plain', (f) =>
      ops.one(`${opFor(kernel)}BackpropInput`, [sizes, f, dy], out, attributes),
    );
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
