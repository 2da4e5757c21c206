import type { KernelAttrs } from '../../kernel-call.ts';
import type { Device, KernelInputs, KernelOutputs, Kernels } from '../device.ts';
import { batchNorms } from './batch-norm.ts';
import { convolutions } from './convolution.ts';
import { depthwiseGradients } from './depthwise.ts';
import { elementwise, reluGrad } from './elementwise.ts';
import { conv2dBackpropFilter } from './filter-gradient.ts';
import { groupedLinears } from './grouped-linear.ts';
import { indexing } from './indexing.ts';
import { matmuls } from './matmul.ts';
import { avgPoolGrad, maxPoolGrad } from './pooling.ts';
import { aliases, tile } from './shape.ts';
import { crossEntropies } from './softmax-cross-entropy.ts';

/** Kernels for all backends: fused ones that save memory and work, and AvgPoolGrad, which TensorFlow.js gets wrong. */
const common: Kernels = {
  ...batchNorms,
  ...crossEntropies,
  ...groupedLinears,
  AvgPoolGrad: avgPoolGrad,
  MaxPoolReluGrad: maxPoolGrad(0),
  ReluGrad: reluGrad,
};

/** By device: the common kernels, and replacements for kernels that are missing, wrong or very slow in its backend. */
export const customKernels: Readonly<Record<Device['name'], Kernels<never>>> = {
  cpu: common,
  node: { ...common, ...aliases },
  wasm: {
    ...common,
    ...convolutions,
    ...depthwiseGradients,
    ...elementwise,
    ...indexing,
    ...matmuls,
    Conv2DBackpropFilter: conv2dBackpropFilter,
    Identity: aliases.Identity,
    MaxPoolGrad: maxPoolGrad(-Infinity),
    Reshape: aliases.Reshape,
    Tile: tile,
  },
};

/**
 * Runs the custom kernel `name` if there is one, otherwise the stock kernel.
 * @throws EngineError `kernelMissing` if neither exists or the stock kernel is known to be incorrect
 */
export function runKernel(device: Device, name: string, inputs: KernelInputs, attrs: KernelAttrs): KernelOutputs {
  const kernel = customKernels[device.name][name];
  return kernel?.(device as never, inputs as never, attrs as never) ?? device.runStock(name, inputs, attrs);
}
