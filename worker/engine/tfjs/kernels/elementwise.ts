import type { TensorInfo } from '@tensorflow/tfjs-core';
import type { DType } from '../../tensor.ts';
import type { Device, Inputs, Kernels } from '../device.ts';
import type { WasmDevice } from '../wasm.ts';

/**
 * The gradient of ReLU: y > 0 ? dy + dy2 : 0, where `dy2` is optional. It uses the output `y`, so the input need not be
 * saved. For Relu6, `limit` is 6, and the gradient is also 0 where y >= limit.
 */
export function reluGrad(device: Device, inputs: Inputs<'dy' | 'y', 'dy2'>, attrs: { limit?: number }): TensorInfo {
  return device.compute(inputs.dy.shape, (target) => {
    const dy = device.floats(inputs.dy);
    const y = device.floats(inputs.y);
    const dy2 = inputs.dy2 && device.floats(inputs.dy2);
    const upstream = dy2 === undefined ? dy : dy.map((value, at) => value + dy2[at]!);
    const { limit = Infinity } = attrs;
    // Avoid branches: the signs of activations are unpredictable, and a misprediction costs about ten multiplications.
    for (let i = 0; i < target.length; i++) target[i] = upstream[i]! * (Number(y[i]! > 0) * Number(y[i]! < limit));
  });
}

function map(device: Device, x: TensorInfo, dtype: DType, formula: (value: number) => number): TensorInfo {
  return device.compute(x.shape, (target) => target.set(device.view(x).map(formula)), dtype);
}

export const elementwise: Kernels<WasmDevice> = {
  // Cast to bool in JavaScript, because TensorFlow.js's kernel keeps only the lowest byte, so 256 would be false.
  Cast: (device, { x }: Inputs<'x'>, { dtype }: { dtype: DType }) => {
    if (dtype === x.dtype) return device.alias(x);
    // If the device only infers shapes, use `map` too, because TensorFlow.js's kernel would convert every element.
    if (dtype !== 'bool' && device.computes) return device.call('Cast', { x }, { dtype });
    return map(device, x, dtype, (value) => Number(value !== 0));
  },
  // Clip int32 tensors in JavaScript, because TensorFlow.js's kernel reinterprets their bits as floats.
  ClipByValue: (device, { x }: Inputs<'x'>, attrs: { clipValueMin: number; clipValueMax: number }) => {
    if (x.dtype !== 'int32') return device.call('ClipByValue', { x }, attrs);
    return map(device, x, 'int32', (value) => Math.min(Math.max(value, attrs.clipValueMin), attrs.clipValueMax));
  },
};
