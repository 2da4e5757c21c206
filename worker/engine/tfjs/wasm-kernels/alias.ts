import { util } from '@tensorflow/tfjs-core';
import { reshaped } from '../device.ts';
import { call, input, type Kernel } from '../kernel.ts';

/** Aliases its input, which the stock kernel copies. */
export const identity: Kernel = ({ device }, inputs) => {
  const x = input(inputs, 'x');
  device.retain(x);
  return reshaped(x, x.shape);
};

export const reshape: Kernel = ({ device }, inputs, attrs) => {
  const x = input(inputs, 'x');
  const shape = util.inferFromImplicitShape(attrs['shape'] as number[], util.sizeFromShape(x.shape));
  device.retain(x);
  return reshaped(x, shape);
};

/** `dim` is where the new axis of size 1 goes. */
export const expandDims: Kernel = ({ device }, inputs, attrs) => {
  const x = input(inputs, 'input');
  const dim = attrs['dim'] as number;
  device.retain(x);
  return reshaped(x, x.shape.toSpliced(dim < 0 ? x.shape.length + dim + 1 : dim, 0, 1));
};

export const cast: Kernel = (context, inputs, attrs) =>
  input(inputs, 'x').dtype === attrs['dtype'] ? identity(context, inputs, attrs) : call(context, 'Cast', inputs, attrs);
