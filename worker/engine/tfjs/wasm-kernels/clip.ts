import { call, input, type Kernel } from '../kernel.ts';

/** Adds int32 support. The stock kernel reinterprets integer bits as floats. */
export const clip: Kernel = (context, inputs, attrs) => {
  const x = input(inputs, 'x');
  if (x.dtype !== 'int32') return call(context, 'ClipByValue', inputs, attrs);
  const { clipValueMin: min, clipValueMax: max } = attrs as { clipValueMin: number; clipValueMax: number };
  const { device } = context;
  const out = device.allocate(x.shape, 'int32');
  if (!device.computes) return out;
  const [source, target] = [device.view(x), device.view(out)];
  for (let i = 0; i < source.length; i++) target[i] = Math.min(Math.max(source[i] as number, min), max);
  return out;
};
