import type { TensorInfo } from '@tensorflow/tfjs-core';
import type { KernelAttrs } from '../../kernel-call.ts';
import { convWindow, type Window } from '../../window.ts';
import type { Device, Inputs, Kernels } from '../device.ts';
import type { WasmDevice } from '../wasm.ts';
import { copyRow, transpose } from './permute.ts';

type Sides = Record<'top' | 'bottom' | 'left' | 'right', number>;

const explicitPadding = ({ top, bottom, left, right }: Sides) => [
  [0, 0],
  [top, bottom],
  [left, right],
  [0, 0],
];

/**
 * Works around a TensorFlow.js bug: with SAME padding and a stride larger than the filter, a convolution returns zeros.
 * In that case, this wrapper passes the equivalent explicit padding.
 */
function forward(kernel: string) {
  return (device: WasmDevice, inputs: Inputs<'x' | 'filter'>, attrs: KernelAttrs) => {
    if (attrs['pad'] !== 'same') return device.call(kernel, inputs, attrs);
    const w = convWindow(inputs.x.shape, inputs.filter.shape, attrs, kernel.includes('Depthwise'));
    const fits = w.strideHeight <= w.filterHeight && w.strideWidth <= w.filterWidth;
    return device.call(kernel, inputs, fits ? attrs : { ...attrs, pad: explicitPadding(w.padInfo) });
  };
}

/** Computes the input gradient by convolving `dy` with the flipped filter, to avoid TensorFlow.js's slow loop. */
function inputGradient(device: WasmDevice, { dy, filter }: Inputs<'dy' | 'filter'>, attrs: { inputShape: number[] }) {
  const w = convWindow(attrs.inputShape, filter.shape, attrs);
  const flipped = flip(device, filter, w);
  const sides = {
    top: w.filterHeight - 1 - w.padInfo.top,
    bottom: w.inHeight - w.outHeight + w.padInfo.top,
    left: w.filterWidth - 1 - w.padInfo.left,
    right: w.inWidth - w.outWidth + w.padInfo.left,
  };
  const isDirect = w.strideHeight === 1 && w.strideWidth === 1 && Object.values(sides).every((pad) => pad >= 0);
  const x = isDirect ? device.alias(dy) : dilateAndPad(device, dy, w, sides);
  const pad = isDirect ? explicitPadding(sides) : 'valid';
  const out = device.call('Conv2D', { x, filter: flipped }, { strides: 1, pad, dataFormat: 'NHWC', dilations: 1 });
  device.release(flipped, x);
  return out;
}

/** [KH, KW, C, O] → [KH, KW, O, C], with the elements along KH and KW in reverse order. */
function flip(device: Device, filter: TensorInfo, w: Window): TensorInfo {
  return device.compute([w.filterHeight, w.filterWidth, w.outChannels, w.inChannels], (target) => {
    const taps = w.filterHeight * w.filterWidth;
    const size = w.inChannels * w.outChannels;
    for (let tap = 0; tap < taps; tap++) {
      const from = { at: tap * size, rowStride: w.outChannels };
      const to = { at: (taps - 1 - tap) * size, rowStride: w.inChannels };
      transpose(device.view(filter), from, target, to, w.inChannels, w.outChannels);
    }
  });
}

/** Dilates and zero-pads dy so that a VALID convolution yields the gradient. */
function dilateAndPad(device: Device, dy: TensorInfo, w: Window, { top, left }: Sides): TensorInfo {
  const height = w.inHeight + w.filterHeight - 1;
  const width = w.inWidth + w.filterWidth - 1;
  return device.compute([w.batchSize, height, width, w.outChannels], (target) => {
    const source = device.view(dy);
    target.fill(0);
    let from = 0;
    for (let n = 0; n < w.batchSize; n++) {
      for (let oh = 0; oh < w.outHeight; oh++) {
        const row = top + oh * w.strideHeight;
        for (let ow = 0; ow < w.outWidth; ow++, from += w.outChannels) {
          const column = left + ow * w.strideWidth;
          if (row < 0 || row >= height || column < 0 || column >= width) continue;
          copyRow(source, from, target, ((n * height + row) * width + column) * w.outChannels, w.outChannels);
        }
      }
    }
  });
}

export const convolutions: Kernels<WasmDevice> = {
  Conv2D: forward('Conv2D'),
  Conv2DBackpropInput: inputGradient,
  DepthwiseConv2dNative: forward('DepthwiseConv2dNative'),
  FusedConv2D: forward('FusedConv2D'),
  FusedDepthwiseConv2D: forward('FusedDepthwiseConv2D'),
};
