import type { DType } from '../../tensor.ts';
import { input, type Kernel } from '../kernel.ts';
import * as alias from './alias.ts';

/** Casts every nonzero value to true. The stock kernel truncates to the lowest byte. */
export const cast: Kernel = (context, inputs, attrs) => {
  const x = input(inputs, 'x');
  const { device } = context;
  const dtype = attrs['dtype'] as DType;
  // The stock kernel converts in JavaScript, even in a dry run.
  if (!device.computes && dtype !== x.dtype) return device.allocate(x.shape, dtype);
  if (dtype !== 'bool' || x.dtype === 'bool') return alias.cast(context, inputs, attrs);
  const out = device.allocate(x.shape, 'bool');
  const [source, target] = [device.view(x), device.view(out)];
  for (let i = 0; i < source.length; i++) target[i] = Number(source[i] !== 0);
  return out;
};
