import { util } from '@tensorflow/tfjs-core';
import { floats } from '../device.ts';
import { call, input, type Kernel } from '../kernel.ts';
import { copyRow } from './permute.ts';

/** Copies contiguous blocks. The stock kernel computes an index for every element. */
export const tile: Kernel = (context, inputs, attrs) => {
  const x = input(inputs, 'x');
  const repetitions = attrs['reps'] as number[];
  if (x.dtype !== 'float32' || x.shape.length === 0) return call(context, 'Tile', inputs, attrs);
  const { device } = context;
  const out = device.allocate(
    x.shape.map((size, axis) => size * (repetitions[axis] as number)),
    'float32',
  );
  if (!device.computes || util.sizeFromShape(out.shape) === 0) return out;
  const [source, target] = [floats(device, x), floats(device, out)];
  const strides = [...util.computeStrides(x.shape), 1];
  /** Recursively tiles `axis` and all later axes. Returns the number of elements written. */
  const write = (axis: number, from: number, to: number): number => {
    const size = x.shape[axis] as number;
    let length = axis === x.shape.length - 1 ? size : 0;
    if (length > 0) copyRow(source, from, target, to, size);
    else for (let i = 0; i < size; i++) length += write(axis + 1, from + i * (strides[axis] as number), to + length);
    const all = length * (repetitions[axis] as number);
    for (let done = length; done < all; done *= 2) {
      target.copyWithin(to + done, to, to + Math.min(done, all - done));
    }
    return all;
  };
  write(0, 0, 0);
  return out;
};
