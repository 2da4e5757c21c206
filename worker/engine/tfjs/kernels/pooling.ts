import type { TensorInfo } from '@tensorflow/tfjs-core';
import type { KernelAttrs } from '../../kernel-call.ts';
import type { HostData } from '../../tensor.ts';
import { poolWindow, type Window } from '../../window.ts';
import type { Device, Inputs } from '../device.ts';

/**
 * Calls `visit` for each pooling window, with its output offset and the offsets of its input pixels. All offsets are
 * for channel 0, and padding is left out.
 */
function eachWindow(w: Window, visit: (resultAt: number, pixels: readonly number[]) => void): void {
  let resultAt = 0;
  for (let n = 0; n < w.batchSize; n++) {
    for (let oh = 0; oh < w.outHeight; oh++) {
      for (let ow = 0; ow < w.outWidth; ow++, resultAt += w.inChannels) {
        const top = oh * w.strideHeight - w.padInfo.top;
        const left = ow * w.strideWidth - w.padInfo.left;
        const pixels: number[] = [];
        for (let row = Math.max(top, 0); row < Math.min(top + w.filterHeight, w.inHeight); row++) {
          for (let column = Math.max(left, 0); column < Math.min(left + w.filterWidth, w.inWidth); column++)
            pixels.push(((n * w.inHeight + row) * w.inWidth + column) * w.inChannels);
        }
        visit(resultAt, pixels);
      }
    }
  }
}

/**
 * Distributes each gradient evenly over the non-padding elements of its window. TensorFlow.js's own kernels divide by
 * the full window size, which is wrong at padded borders.
 */
export function avgPoolGrad(device: Device, inputs: Inputs<'dy', 'input'>, attrs: { inputShape?: number[] }) {
  const window = poolWindow(attrs.inputShape ?? inputs.input!.shape, attrs);
  return device.compute(window.inShape, (target) => {
    const dy = device.floats(inputs.dy);
    target.fill(0);
    eachWindow(window, (at, pixels) => {
      const share = 1 / pixels.length;
      for (const pixel of pixels) for (let c = 0; c < window.inChannels; c++) target[pixel + c]! += dy[at + c]! * share;
    });
  });
}

/**
 * Routes each gradient to the first maximum of its pooling window. This replaces TensorFlow.js's own kernel, which
 * loses the gradient if the window has no positive element.
 * @param floor a window gets no gradient unless its maximum exceeds `floor`. Pass 0 to include the gradient of a ReLU.
 */
export function maxPoolGrad(floor: number) {
  return (device: Device, { dy, input }: Inputs<'dy' | 'input'>, attrs: KernelAttrs): TensorInfo => {
    const window = poolWindow(input.shape, attrs);
    const route = is2x2Stride2(window) ? routeQuarters : routeWindows;
    return device.compute(input.shape, (dx) => route(window, device.floats(input), device.floats(dy), dx, floor));
  };
}

function routeWindows(w: Window, x: Float32Array, dy: Float32Array, target: HostData, floor: number): void {
  target.fill(0);
  eachWindow(w, (at, pixels) => {
    for (let c = 0; c < w.inChannels; c++) {
      let best = pixels[0]! + c;
      for (let i = 1; i < pixels.length; i++) if (x[pixels[i]! + c]! > x[best]!) best = pixels[i]! + c;
      if (x[best]! > floor) target[best]! += dy[at + c]!;
    }
  });
}

/** Whether the fast path applies: 2 × 2 windows with stride 2, where each element is in exactly one window. */
function is2x2Stride2(w: Window): boolean {
  const sizes = [w.filterHeight, w.filterWidth, w.strideHeight, w.strideWidth];
  return sizes.every((size) => size === 2) && w.inHeight === 2 * w.outHeight && w.inWidth === 2 * w.outWidth;
}

function routeQuarters(w: Window, x: Float32Array, dy: Float32Array, target: HostData, floor: number): void {
  const channels = w.inChannels;
  const rowStep = w.inWidth * channels;
  target.fill(0);
  let from = 0;
  for (let row = 0; row < w.batchSize * w.outHeight; row++) {
    let corner = 2 * row * rowStep;
    for (let column = 0; column < w.outWidth; column++, corner += channels) {
      for (let c = 0; c < channels; c++, corner++, from++) {
        let best = corner;
        if (x[corner + channels]! > x[best]!) best = corner + channels;
        if (x[corner + rowStep]! > x[best]!) best = corner + rowStep;
        if (x[corner + rowStep + channels]! > x[best]!) best = corner + rowStep + channels;
        if (x[best]! > floor) target[best] = dy[from]!;
      }
    }
  }
}
