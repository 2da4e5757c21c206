import type { DType } from '../../tensor.ts';
import { input, type Kernel } from '../kernel.ts';

/**
 * One-hot encoding. An out-of-range index yields a row of `offValue`. The stock kernel writes integer bits into float32
 * outputs.
 */
export const oneHot: Kernel = ({ device }, inputs, attrs) => {
  const indices = input(inputs, 'indices');
  const { depth, onValue, offValue, dtype } = attrs as {
    depth: number;
    onValue: number;
    offValue: number;
    dtype: DType;
  };
  const out = device.allocate([...indices.shape, depth], dtype);
  if (!device.computes) return out;
  const target = device.view(out).fill(offValue);
  for (const [row, index] of device.view(indices).entries()) {
    if (index >= 0 && index < depth) target[row * depth + index] = onValue;
  }
  return out;
};
