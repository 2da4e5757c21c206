import type { TensorInfo } from '@tensorflow/tfjs-core';
import { elementsOf, type HostData } from '../../tensor.ts';
import { convWindow, type Window } from '../../window.ts';
import { type Device, type Inputs, reshaped } from '../device.ts';
import type { WasmDevice } from '../wasm.ts';
import { multiply } from './matmul.ts';
import { copyRow, transpose } from './permute.ts';

/** Up to this many input channels, {@link byPatches} is faster and uses less memory than {@link byConvolution}. */
const fewChannels = 4;

/**
 * Images are processed in groups. `bytes` limits the size of a group's temporary tensors, and `images` is the minimum
 * number of images in a group.
 */
const limits = { patches: { bytes: 2 ** 20, images: 1 }, convolution: { bytes: 2 ** 23, images: 16 } };

/**
 * Conv2D filter gradient, which the stock WASM backend lacks. Accumulates over groups of images, so that temporaries do
 * not grow with the batch size.
 */
export function conv2dBackpropFilter(device: WasmDevice, inputs: Inputs<'x' | 'dy'>, attrs: { filterShape: number[] }) {
  const window = convWindow(inputs.x.shape, attrs.filterShape, attrs);
  const gradient = window.inChannels <= fewChannels ? byPatches : byConvolution;
  const group = imagesPerGroup(window);
  if (group >= window.batchSize) return gradient(device, inputs, window);
  const out = device.compute(attrs.filterShape, (target) => target.fill(0));
  for (let n = 0; n < window.batchSize; n += group) {
    const batchSize = Math.min(group, window.batchSize - n);
    const withImages = (all: TensorInfo, body: (part: TensorInfo) => TensorInfo) =>
      device.withSlice(all, n * elementsOf(all.shape.slice(1)), all.shape.with(0, batchSize), body);
    const summand = withImages(inputs.x, (x) =>
      withImages(inputs.dy, (dy) => gradient(device, { x, dy }, { ...window, batchSize })),
    );
    if (device.computes) accumulate(device.floats(out), device.floats(summand));
    device.release(summand);
  }
  return out;
}

function imagesPerGroup(w: Window): number {
  const outSize = w.outHeight * w.outWidth;
  const few = w.inChannels <= fewChannels;
  const perImage = few
    ? w.filterHeight * w.filterWidth * w.inChannels * outSize
    : outSize * w.strideHeight * w.strideWidth * w.inChannels + outSize * w.outChannels;
  const limit = few ? limits.patches : limits.convolution;
  return Math.max(limit.images, Math.floor(limit.bytes / (4 * perImage)));
}

function accumulate(target: Float32Array, summand: Float32Array): void {
  for (let i = 0; i < target.length; i++) target[i]! += summand[i]!;
}

/**
 * Computes the filter gradient as a convolution, with dy as the filter. The batch and channel axes of the input are
 * swapped first, and the strides of the forward pass become dilations.
 */
function byConvolution(device: WasmDevice, inputs: Inputs<'x' | 'dy'>, w: Window): TensorInfo {
  const x = channelsAsBatch(device, inputs.x, w);
  const filter = moveFirstAxisInside(device, inputs.dy);
  const attrs = { strides: 1, pad: 'valid', dataFormat: 'NHWC', dilations: [w.strideHeight, w.strideWidth] };
  const convolved = device.call('Conv2D', { x, filter }, attrs);
  device.release(x, filter);
  const out = moveFirstAxisInside(device, convolved);
  device.release(convolved);
  return out;
}

/** [N, H, W, C] → [C, H', W', N]. H' and W' include padding and exclude pixels that no window reads. */
function channelsAsBatch(device: Device, x: TensorInfo, w: Window): TensorInfo {
  const height = (w.outHeight - 1) * w.strideHeight + w.filterHeight;
  const width = (w.outWidth - 1) * w.strideWidth + w.filterWidth;
  return device.compute([w.inChannels, height, width, w.batchSize], (target) => {
    const source = device.view(x);
    const { top, left } = w.padInfo;
    if (top > 0 || left > 0 || height - top > w.inHeight || width - left > w.inWidth) target.fill(0);
    const imageSize = w.inHeight * w.inWidth * w.inChannels;
    const planeSize = height * width * w.batchSize;
    for (let row = Math.max(0, top); row < Math.min(height, w.inHeight + top); row++) {
      for (let column = Math.max(0, left); column < Math.min(width, w.inWidth + left); column++) {
        const from = { at: ((row - top) * w.inWidth + column - left) * w.inChannels, rowStride: imageSize };
        const to = { at: (row * width + column) * w.batchSize, rowStride: planeSize };
        transpose(source, from, target, to, w.batchSize, w.inChannels);
      }
    }
  });
}

/** [N, H, W, C] → [H, W, N, C]. */
function moveFirstAxisInside(device: Device, x: TensorInfo): TensorInfo {
  const [count, height, width, channels] = x.shape as [number, number, number, number];
  return device.compute([height, width, count, channels], (target) => {
    const source = device.view(x);
    for (let n = 0, from = 0; n < count; n++) {
      for (let position = 0; position < height * width; position++, from += channels)
        copyRow(source, from, target, (position * count + n) * channels, channels);
    }
  });
}

/** Computes the filter gradient with im2col, as patches · dy. The patch matrix is [KH · KW · C, N · OH · OW]. */
function byPatches(device: WasmDevice, { x, dy }: Inputs<'x' | 'dy'>, w: Window): TensorInfo {
  const positions = w.batchSize * w.outHeight * w.outWidth;
  const patches = device.compute([w.filterHeight * w.filterWidth * w.inChannels, positions], (target) => {
    const source = device.floats(x);
    for (let kh = 0, at = 0; kh < w.filterHeight; kh++) {
      for (let kw = 0; kw < w.filterWidth; kw++)
        for (let c = 0; c < w.inChannels; c++, at += positions) readTap(source, w, kh, kw, c, target, at);
    }
  });
  const product = multiply(device, 'BatchMatMul', { a: patches, b: reshaped(dy, [positions, w.outChannels]) }, {});
  device.release(patches);
  return reshaped(product, w.filterShape);
}

/**
 * Writes one row of the im2col matrix to `target`, starting at index `at`. The row holds the input pixels of channel
 * `c` that filter position [kh, kw] is multiplied with.
 */
function readTap(x: Float32Array, w: Window, kh: number, kw: number, c: number, target: HostData, at: number): void {
  const { outWidth, strideWidth } = w;
  const left = kw - w.padInfo.left;
  const step = strideWidth * w.inChannels;
  const first = Math.min(outWidth, Math.max(0, Math.ceil(-left / strideWidth)));
  const last = Math.min(outWidth, Math.ceil((w.inWidth - left) / strideWidth));
  target.fill(0, at, at + w.batchSize * w.outHeight * outWidth);
  for (let n = 0, to = at; n < w.batchSize; n++) {
    for (let oh = 0; oh < w.outHeight; oh++, to += outWidth) {
      const row = oh * w.strideHeight - w.padInfo.top + kh;
      if (row < 0 || row >= w.inHeight) continue;
      let from = ((n * w.inHeight + row) * w.inWidth + left + first * strideWidth) * w.inChannels + c;
      for (let ow = first; ow < last; ow++, from += step) target[to + ow] = x[from]!;
    }
  }
}
