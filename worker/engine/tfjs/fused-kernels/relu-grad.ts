import type { TensorInfo } from '@tensorflow/tfjs-core';
import { floats } from '../device.ts';
import { input, type Kernel } from '../kernel.ts';

/**
 * ReLU gradient, computed from the output so that the input need not be saved: y > 0 ? dy + dy2 : 0, with `dy2`
 * optional. For Relu6, the `limit` attribute is 6 and the mask also requires y < limit.
 */
export const reluGrad: Kernel = ({ device }, inputs, attrs) => {
  const dy = input(inputs, 'dy');
  const y = input(inputs, 'y');
  const out = device.allocate(dy.shape, 'float32');
  if (!device.computes) return out;
  const limit = attrs['limit'] as number | undefined;
  const dy2 = inputs['dy2'] as TensorInfo | undefined;
  const upstream = dy2 === undefined ? floats(device, dy) : sum(floats(device, dy), floats(device, dy2));
  mask(upstream, floats(device, y), floats(device, out), limit ?? Infinity);
  return out;
};

function sum(a: Float32Array, b: Float32Array): Float32Array {
  return a.map((value, at) => value + (b[at] as number));
}

/** Branch-free: activation signs are unpredictable, and a misprediction costs as much as ten multiplications. */
function mask(dy: Float32Array, y: Float32Array, target: Float32Array, limit: number): void {
  for (let i = 0; i < target.length; i++) {
    const value = y[i] as number;
    target[i] = (dy[i] as number) * (Number(value > 0) * Number(value < limit));
  }
}
