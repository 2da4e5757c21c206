import type { Computation, TensorType } from '../computation.ts';
import { type KernelCall, mapInputs } from '../kernel-call.ts';
import { inferOutputs } from './lowering/lower.ts';

/**
 * Returns a computation that runs one kernel.
 * @param buffers the shape and element type of each input's buffer
 * @param shapes the shape of each input. If an input is a view, its shape may differ from the shape of its buffer.
 */
export function singleKernel(
  call: KernelCall,
  buffers: readonly TensorType[],
  shapes = buffers.map(({ shape }) => shape),
): Computation {
  const values = buffers.map(({ shape, type }) => ({ shape, type }));
  const reshapes = shapes.map((shape, x) => {
    const view = values.push({ ...(values[x] as TensorType), shape }) - 1;
    return { kernel: 'Reshape', inputs: { x }, attrs: { shape }, outputs: [view] };
  });
  let next = buffers.length;
  const local = { kernel: call.kernel, attrs: call.attrs, inputs: mapInputs(call, () => next++), outputs: [] };
  const results = inferOutputs(local, (id) => values[id] as TensorType).map((type) => values.push(type) - 1);
  const calls = [...reshapes, { ...local, outputs: results }];
  return { values, parameters: [...buffers.keys()], calls, results, updates: [] };
}

const viewKernels = new Set(['Reshape', 'Identity', 'ExpandDims', 'Cast']);

/** Whether the result of a {@link singleKernel} can share the buffer of its input. */
export function isView({ values, calls }: Computation): boolean {
  return calls.every(({ kernel }) => viewKernels.has(kernel)) && values[0]?.type === values.at(-1)?.type;
}
