import { type Tensor, tf } from '../../engine/tf.ts';
import { GraphError } from '../../errors/graph-error.ts';
import type { Attrs, Decomposition } from './rule.ts';

type Size = [number, number, number];
type Volume = [number, number, number, number, number];
type Window = ReturnType<typeof tf.backend_util.computeConv3DInfo>;

/** Lowers a 3D convolution to 2D by stacking the depth planes of each window along the channel axis. */
const convolution: Decomposition = ({ x, filter }, attrs) => {
  const window = windowOf(x as Tensor, filter as Tensor, attrs);
  const { batchSize, outDepth, inHeight, inWidth, inChannels, filterDepth, strideHeight, strideWidth } = window;
  const planes = planesOf(x as Tensor, window);
  const images = tf.reshape(planes.length === 1 ? (planes[0] as Tensor) : tf.concat(planes, -1), [
    batchSize * outDepth,
    inHeight,
    inWidth,
    filterDepth * inChannels,
  ]);
  const dilations: [number, number] = [window.dilationHeight, window.dilationWidth];
  const strides: [number, number] = [strideHeight, strideWidth];
  const y = tf.conv2d(images as never, to2dFilter(filter as Tensor) as never, strides, padOf(attrs), 'NHWC', dilations);
  return tf.reshape(y, window.outShape);
};

/**
 * Returns one tensor per depth index of the filter. The tensor holds the depth slices of `x` that the filter multiplies
 * at that index. Its shape is [n, outDepth, height, width, channels].
 */
function planesOf(x: Tensor, window: Window): Tensor[] {
  const { batchSize, inDepth, inHeight, inWidth, inChannels, outDepth, filterDepth } = window;
  const { strideDepth: stride, dilationDepth: dilation, padInfo } = window;
  const used = stride * (outDepth + Math.floor(((filterDepth - 1) * dilation) / stride));
  const size = inHeight * inWidth * inChannels;
  const missing = used - padInfo.front - inDepth;
  const rows = tf.reshape(x, [batchSize, inDepth, size]);
  const cut = missing < 0 ? tf.slice(rows, [0, 0, 0], [batchSize, inDepth + missing, size]) : rows;
  const padded = tf.pad(cut, [
    [0, 0],
    [padInfo.front, Math.max(0, missing)],
    [0, 0],
  ]);
  const strided = tf.reshape(padded, [batchSize, used / stride, stride, size]);
  return Array.from({ length: filterDepth }, (_, plane) => {
    const at = plane * dilation;
    const begin = [0, Math.floor(at / stride), at % stride, 0];
    const read = tf.slice(strided, begin, [batchSize, outDepth, 1, size]);
    return tf.reshape(read, [batchSize, outDepth, inHeight, inWidth, inChannels]);
  });
}

/** Runs a 2D transposed convolution per depth slice of the filter, then shifts the results in depth and sums them. */
const transposedConvolution: Decomposition = ({ dy, filter }, attrs) => {
  const window = windowOf({ shape: attrs['inputShape'] as number[] }, filter as Tensor, attrs);
  const { batchSize, inDepth, inHeight, inWidth, inChannels, outDepth, outHeight, outWidth, outChannels } = window;
  const { filterDepth, strideDepth: stride, strideHeight, strideWidth, padInfo } = window;
  const images = tf.reshape(dy as Tensor, [batchSize * outDepth, outHeight, outWidth, outChannels]);
  const shape: [number, number, number, number] = [batchSize * outDepth, inHeight, inWidth, filterDepth * inChannels];
  const strides: [number, number] = [strideHeight, strideWidth];
  const all = tf.conv2dTranspose(images as never, to2dFilter(filter as Tensor) as never, shape, strides, padOf(attrs));
  const size = inHeight * inWidth * inChannels;
  const parts = tf.split(all as Tensor, filterDepth, -1).map((part, plane) => {
    const spread = tf.pad(tf.reshape(part, [batchSize, outDepth, 1, size]), [
      [0, 0],
      [0, 0],
      [0, stride - 1],
      [0, 0],
    ]);
    return tf.pad(tf.reshape(spread, [batchSize, outDepth * stride, size]), [
      [0, 0],
      [plane, filterDepth - 1 - plane],
      [0, 0],
    ]);
  });
  const sum = parts.length === 1 ? (parts[0] as Tensor) : tf.addN(parts);
  const kept = tf.slice(sum, [0, padInfo.front, 0], [batchSize, inDepth, size]);
  return tf.reshape(kept, window.inShape);
};

/** Max and average pooling are separable, so this pools over height and width first, and then over depth. */
const pooling =
  (pool: typeof tf.maxPool | typeof tf.avgPool): Decomposition =>
  ({ x }, attrs) => {
    const { filterSize, strides } = attrs as { filterSize: Size; strides: Size };
    const pad = padOf(attrs);
    const window = tf.backend_util.computePool3DInfo((x as Tensor).shape as Volume, filterSize, strides, 1, pad);
    const { batchSize, inDepth, inHeight, inWidth, inChannels, outHeight, outWidth } = window;
    const { filterDepth, filterHeight, filterWidth, strideDepth, strideHeight, strideWidth } = window;
    const images = tf.reshape(x as Tensor, [batchSize * inDepth, inHeight, inWidth, inChannels]);
    const planes = pool(images as never, [filterHeight, filterWidth], [strideHeight, strideWidth], pad);
    const columns = tf.reshape(planes, [batchSize, inDepth, outHeight * outWidth, inChannels]);
    return tf.reshape(pool(columns as never, [filterDepth, 1], [strideDepth, 1], pad), window.outShape);
  };

/** Decomposes 3D ops on [n, depth, height, width, channels] into 2D ops, which all engines support. */
export const ops3d: Readonly<Record<string, Decomposition>> = {
  AvgPool3D: pooling(tf.avgPool),
  Conv3D: convolution,
  Conv3DBackpropInputV2: transposedConvolution,
  MaxPool3D: pooling(tf.maxPool),
};

/** Converts a 3D filter to 2D by folding its depth into the input channels. */
function to2dFilter(filter: Tensor): Tensor {
  const [depth, height, width, from, to] = filter.shape as Volume;
  return tf.reshape(tf.transpose(filter, [1, 2, 0, 3, 4]), [height, width, depth * from, to]);
}

function padOf({ pad }: Attrs): 'same' | 'valid' {
  if (pad === 'same' || pad === 'valid') return pad;
  throw new GraphError(
    'unsupported',
    "3D ops do not support numeric padding; use 'same' or 'valid', or call tf.pad first",
  );
}

function windowOf({ shape }: Pick<Tensor, 'shape'>, filter: Tensor, attrs: Attrs): Window {
  const { strides, dilations = 1 } = attrs as { strides: Size | number; dilations?: Size | number };
  const shapes = [shape as Volume, filter.shape as Volume] as const;
  const window = tf.backend_util.computeConv3DInfo(...shapes, strides, dilations, padOf(attrs));
  // Clamp the padding, which TensorFlow.js reports as negative if the last stride stops before the end of the input.
  return { ...window, padInfo: { ...window.padInfo, front: Math.max(0, window.padInfo.front) } };
}
