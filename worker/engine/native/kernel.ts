import type { KernelAttrs } from '../kernel-call.ts';
import type { Ops, Tensor } from './ops.ts';

export type KernelInputs = Readonly<Record<string, Tensor | readonly Tensor[] | undefined>>;

/**
 * Implements a TensorFlow.js or tfjs/fused-kernels kernel with TensorFlow ops. Returns new tensors or aliases, and must
 * release its temporaries.
 */
export type Kernel = (ops: Ops, inputs: KernelInputs, attrs: KernelAttrs) => Tensor | Tensor[];

/** The input `name`. Throws TypeError if it is missing. */
export function input(inputs: KernelInputs, name: string): Tensor {
  const tensor = inputs[name];
  if (tensor === undefined || Array.isArray(tensor)) throw new TypeError(`kernel input ${name} is missing`);
  return tensor as Tensor;
}

/** The inputs of a kernel that takes a list. */
export function inputList(inputs: KernelInputs): readonly Tensor[] {
  const tensors = inputs['tensors'];
  if (!Array.isArray(tensors) || tensors.length === 0) throw new TypeError('kernel inputs are missing');
  return tensors as readonly Tensor[];
}
