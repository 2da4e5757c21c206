import { type TensorInfo, util } from '@tensorflow/tfjs-core';
import { type DType, elementsOf } from '../../tensor.ts';
import type { Inputs, Kernels } from '../device.ts';
import type { WasmDevice } from '../wasm.ts';
import { copyRow } from './permute.ts';

/** Kernels whose output shares the buffer of their input. TensorFlow.js's own kernels may copy the input instead. */
export const aliases = {
  Cast: (device, { x }: Inputs<'x'>, attrs: { dtype: DType }) =>
    x.dtype === attrs.dtype ? device.alias(x) : device.runStock('Cast', { x }, attrs),
  ExpandDims: (device, { input }: Inputs<'input'>, { dim }: { dim: number }) =>
    device.alias(input, input.shape.toSpliced(dim < 0 ? input.shape.length + dim + 1 : dim, 0, 1)),
  Identity: (device, { x }: Inputs<'x'>) => device.alias(x),
  Reshape: (device, { x }: Inputs<'x'>, { shape }: { shape: number[] }) =>
    device.alias(x, util.inferFromImplicitShape(shape, elementsOf(x.shape))),
} satisfies Kernels;

/** Tiles a tensor by copying whole blocks. TensorFlow.js's kernel is slower: it computes an index per element. */
export function tile(device: WasmDevice, { x }: Inputs<'x'>, { reps }: { reps: number[] }): TensorInfo {
  if (x.dtype !== 'float32' || x.shape.length === 0) return device.call('Tile', { x }, { reps });
  const shape = x.shape.map((size, axis) => size * reps[axis]!);
  const strides = [...util.computeStrides(x.shape), 1];
  return device.compute(shape, (target) => {
    const source = device.view(x);
    /** Recursively tiles `axis` and all later axes. Returns the number of elements written. */
    const write = (axis: number, from: number, to: number): number => {
      const size = x.shape[axis]!;
      let length = axis === x.shape.length - 1 ? size : 0;
      if (length > 0) copyRow(source, from, target, to, size);
      else for (let i = 0; i < size; i++) length += write(axis + 1, from + i * strides[axis]!, to + length);
      const all = length * reps[axis]!;
      for (let done = length; done < all; done *= 2) target.copyWithin(to + done, to, to + Math.min(done, all - done));
      return all;
    };
    if (target.length > 0) write(0, 0, 0);
  });
}
