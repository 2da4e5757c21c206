import { input, type Kernel } from '../kernel.ts';
import * as alias from './alias.ts';

/** Casts every nonzero value to true. The stock kernel truncates to the lowest byte. */
export const cast: Kernel = (context, inputs, attrs) => {
  const x = input(inputs, 'x');
  if (attrs['dtype'] !== 'bool' || x.dtype === 'bool') return alias.cast(context, inputs, attrs);
  const { device } = context;
  const out = device.allocate(x.shape, 'bool');
  if (!device.computes) return out;
  const [source, target] = [device.view(x), device.view(out)];
  for (let i = 0; i < source.length; i++) target[i] = Number(source[i] !== 0);
  return out;
};
