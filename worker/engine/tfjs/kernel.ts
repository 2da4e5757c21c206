import type { TensorInfo } from '@tensorflow/tfjs-core';
import type { KernelAttrs } from '../kernel-call.ts';
import type { Device, KernelInputs } from './device.ts';

export interface KernelContext {
  device: Device;
  /** Runs a stock TensorFlow.js kernel. */
  call: (device: Device, name: string, inputs: KernelInputs, attrs: KernelAttrs) => TensorInfo | TensorInfo[];
}

/** Returns new tensors or a retained input. Must not modify its inputs, and must release its temporaries. */
export type Kernel = (context: KernelContext, inputs: KernelInputs, attrs: KernelAttrs) => TensorInfo | TensorInfo[];

/** The input `name`. Throws TypeError if it is missing. */
export function input(inputs: KernelInputs, name: string): TensorInfo {
  const tensor = inputs[name];
  if (tensor === undefined || Array.isArray(tensor)) throw new TypeError(`kernel input ${name} is missing`);
  return tensor as TensorInfo;
}

/** Runs a stock TensorFlow.js kernel with one output. */
export function call(context: KernelContext, name: string, inputs: KernelInputs, attrs: KernelAttrs): TensorInfo {
  const result = context.call(context.device, name, inputs, attrs);
  return Array.isArray(result) ? (result[0] as TensorInfo) : result;
}
