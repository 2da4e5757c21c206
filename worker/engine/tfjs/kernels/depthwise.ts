import { convWindow, type Window } from '../../window.ts';
import type { Inputs, Kernels } from '../device.ts';

/** Gradients of a depthwise convolution, whose filter has the shape [height, width, channels, multiplier]. */
export const depthwiseGradients: Kernels = {
  DepthwiseConv2dNativeBackpropFilter: (device, { x, dy }: Inputs<'x' | 'dy'>, attrs: { filterShape: number[] }) =>
    device.compute(attrs.filterShape, (target) => {
      const window = convWindow(x.shape, attrs.filterShape, attrs, true);
      const image = device.floats(x);
      const gradient = device.floats(dy);
      const multiplier = attrs.filterShape[3]!;
      target.fill(0);
      eachTap(window, (xAt, dyAt, filterAt) => {
        for (let c = 0, k = 0; c < window.inChannels; c++)
          for (let m = 0; m < multiplier; m++, k++) target[filterAt + k]! += image[xAt + c]! * gradient[dyAt + k]!;
      });
    }),
  DepthwiseConv2dNativeBackpropInput: (device, inputs: Inputs<'dy' | 'filter'>, attrs: { inputShape: number[] }) =>
    device.compute(attrs.inputShape, (target) => {
      const { dy, filter } = inputs;
      const window = convWindow(attrs.inputShape, filter.shape, attrs, true);
      const weights = device.floats(filter);
      const gradient = device.floats(dy);
      const multiplier = filter.shape[3]!;
      target.fill(0);
      eachTap(window, (xAt, dyAt, filterAt) => {
        for (let c = 0, k = 0; c < window.inChannels; c++) {
          let sum = target[xAt + c]!;
          for (let m = 0; m < multiplier; m++, k++) sum += weights[filterAt + k]! * gradient[dyAt + k]!;
          target[xAt + c] = sum;
        }
      });
    }),
};

/**
 * Calls `visit` for each output pixel and filter position, except for positions in the padding. The arguments are the
 * offsets of channel 0 in the input, the output gradient and the filter.
 */
function eachTap(w: Window, visit: (xAt: number, dyAt: number, filterAt: number) => void): void {
  for (let n = 0; n < w.batchSize; n++) {
    for (let oh = 0; oh < w.outHeight; oh++) {
      for (let ow = 0; ow < w.outWidth; ow++) {
        const dyAt = ((n * w.outHeight + oh) * w.outWidth + ow) * w.outChannels;
        for (let kh = 0; kh < w.filterHeight; kh++) {
          const row = oh * w.strideHeight - w.padInfo.top + kh * w.dilationHeight;
          if (row < 0 || row >= w.inHeight) continue;
          for (let kw = 0; kw < w.filterWidth; kw++) {
            const column = ow * w.strideWidth - w.padInfo.left + kw * w.dilationWidth;
            if (column < 0 || column >= w.inWidth) continue;
            const xAt = ((n * w.inHeight + row) * w.inWidth + column) * w.inChannels;
            visit(xAt, dyAt, (kh * w.filterWidth + kw) * w.outChannels);
          }
        }
      }
    }
  }
}
