import { getKernel, type NamedAttrMap, type TensorInfo } from '@tensorflow/tfjs-core';
import { EngineError } from '../engine.ts';
import type { KernelAttrs } from '../kernel-call.ts';
import type { Device, KernelInputs } from './device.ts';
import type { Kernel } from './kernel.ts';
import { leanKernels } from './lean-kernels/table.ts';
import { nodeBackendName } from './node-package.ts';
import { cast, expandDims, identity, reshape } from './wasm-kernels/alias.ts';
import { avgPoolGrad } from './wasm-kernels/avg-pool-grad.ts';
import { refusedKernels, wasmKernels } from './wasm-kernels/table.ts';

const own: Record<Device['name'], ReadonlyMap<string, Kernel>> = {
  wasm: new Map([...wasmKernels, ...leanKernels]),
  cpu: new Map([['AvgPoolGrad', avgPoolGrad], ...leanKernels]),
  node: new Map([
    ['AvgPoolGrad', avgPoolGrad],
    ['Cast', cast],
    ['ExpandDims', expandDims],
    ['Identity', identity],
    ['Reshape', reshape],
    ...leanKernels,
  ]),
};

/** Names of all our own kernels for the WASM engine. */
export const ownWasmKernels: readonly string[] = [...own.wasm.keys()];

/**
 * Runs a kernel: our own if there is one, otherwise that of TensorFlow.js. Throws {@link EngineError} `kernelMissing` if there is neither, or if
 * TensorFlow.js's is known to be wrong.
 */
export function runKernel(
  device: Device,
  name: string,
  inputs: KernelInputs,
  attrs: KernelAttrs,
): TensorInfo | TensorInfo[] {
  const kernel = own[device.name].get(name);
  const context = { device, call: callStock };
  return kernel === undefined ? callStock(device, name, inputs, attrs) : kernel(context, inputs, attrs);
}

function callStock(device: Device, name: string, inputs: KernelInputs, attrs: KernelAttrs): TensorInfo | TensorInfo[] {
  const refusal = device.name === 'wasm' ? refusedKernels.get(name) : undefined;
  if (refusal !== undefined) throw new EngineError('kernelMissing', refusal);
  const stock = getKernel(name, device.name === 'node' ? nodeBackendName : device.name);
  if (stock === undefined) {
    throw new EngineError('kernelMissing', `the ${device.name} engine has no ${name}; write the model without it`);
  }
  const call = (given: KernelInputs) => {
    const passed = (given['tensors'] ?? given) as never;
    return stock.kernelFunc({ inputs: passed, attrs: attrs as NamedAttrMap, backend: device.backend });
  };
  return device.give === undefined ? call(inputs) : device.give(inputs, call);
}
