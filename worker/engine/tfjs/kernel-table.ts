import { backend_util, getKernel, type NamedAttrMap, slice_util, type TensorInfo, util } from '@tensorflow/tfjs-core';
import { EngineError } from '../engine.ts';
import type { KernelAttrs } from '../kernel-call.ts';
import type { DType } from '../tensor.ts';
import type { Device, KernelInputs } from './device.ts';
import { fusedKernels } from './fused-kernels/table.ts';
import type { Kernel } from './kernel.ts';
import { nodeBackendName } from './node-package.ts';
import { cast, expandDims, identity, reshape } from './wasm-kernels/alias.ts';
import { avgPoolGrad } from './wasm-kernels/avg-pool-grad.ts';
import { unsupportedKernels, wasmKernels } from './wasm-kernels/table.ts';

const custom: Record<Device['name'], ReadonlyMap<string, Kernel>> = {
  wasm: new Map([...wasmKernels, ...fusedKernels]),
  cpu: new Map([['AvgPoolGrad', avgPoolGrad], ...fusedKernels]),
  node: new Map([
    ['AvgPoolGrad', avgPoolGrad],
    ['Cast', cast],
    ['ExpandDims', expandDims],
    ['Identity', identity],
    ['Reshape', reshape],
    ...fusedKernels,
  ]),
};

/** Names of the WASM engine's custom kernels. */
export const customWasmKernels: readonly string[] = [...custom.wasm.keys()];

/**
 * Runs the custom kernel `name` if there is one, otherwise the stock kernel.
 * @throws {@link EngineError} `kernelMissing` if neither exists or the stock kernel is known to be incorrect.
 */
export function runKernel(
  device: Device,
  name: string,
  inputs: KernelInputs,
  attrs: KernelAttrs,
): TensorInfo | TensorInfo[] {
  const kernel = custom[device.name].get(name);
  const context = { device, call: callStock };
  return kernel === undefined ? callStock(device, name, inputs, attrs) : kernel(context, inputs, attrs);
}

/** The output of a kernel that would loop over all rows in JavaScript, even in a dry run. */
function copyOf(name: string, inputs: KernelInputs, attrs: KernelAttrs): Omit<TensorInfo, 'dataId'> | undefined {
  if (name === 'Slice') {
    const x = inputs['x'] as TensorInfo;
    const [, shape] = slice_util.parseSliceParams(x, attrs['begin'] as number[], attrs['size'] as number[]);
    return { shape: shape!, dtype: x.dtype };
  }
  const tensors = name === 'Concat' ? (inputs['tensors'] as TensorInfo[]) : [];
  if (tensors.length < 2 || tensors.some(({ shape }) => shape.includes(0))) return undefined;
  const shapes = tensors.map(({ shape }) => shape);
  const [axis] = util.parseAxisParam(attrs['axis'] as number, shapes[0]!);
  backend_util.assertParamsConsistent(shapes, axis!);
  return { shape: backend_util.computeOutShape(shapes, axis!), dtype: tensors[0]!.dtype };
}

function callStock(device: Device, name: string, inputs: KernelInputs, attrs: KernelAttrs): TensorInfo | TensorInfo[] {
  const unsupported = device.name === 'wasm' ? unsupportedKernels.get(name) : undefined;
  if (unsupported !== undefined) throw new EngineError('kernelMissing', unsupported);
  const stock = getKernel(name, device.name === 'node' ? nodeBackendName : device.name);
  if (stock === undefined) {
    throw new EngineError('kernelMissing', `the ${device.name} engine has no ${name}; write the model without it`);
  }
  const copy = device.computes ? undefined : copyOf(name, inputs, attrs);
  if (copy !== undefined) return device.allocate(copy.shape, copy.dtype as DType);
  const call = (given: KernelInputs) => {
    const passed = (given['tensors'] ?? given) as never;
    return stock.kernelFunc({ inputs: passed, attrs: attrs as NamedAttrMap, backend: device.backend });
  };
  return device.adaptInputs === undefined ? call(inputs) : device.adaptInputs(inputs, call);
}
