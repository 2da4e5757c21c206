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

/** Custom kernels for all backends. Most are fused to save memory. AvgPoolGrad fixes a bug in TensorFlow.js. */
const common: Kernels = {
  ...batchNorms,
  ...crossEntropies,
  ...groupedLinears,
  AvgPoolGrad: avgPoolGrad,
  MaxPoolReluGrad: maxPoolGrad(0),
  ReluGrad: reluGrad,
};

/** The custom kernels of each backend: `common`, plus replacements for missing, wrong or slow built-in kernels. */
export const customKernels: Readonly<Record<Device['name'], Kernels<never>>> = {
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
 * Runs the custom kernel `name` if it exists, and otherwise TensorFlow.js's own kernel.
 * @throws EngineError `kernelMissing` if neither kernel exists, or if TensorFlow.js's kernel is known to be incorrect
 */
export function runKernel(device: Device, name: string, inputs: KernelInputs, attrs: KernelAttrs): KernelOutputs {
  const kernel = customKernels[device.name][name];
  return kernel?.(device as never, inputs as never, attrs as never) ?? device.runStock(name, inputs, attrs);
}
