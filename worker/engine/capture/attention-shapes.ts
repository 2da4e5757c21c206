import type { KernelInputs } from '../tfjs/device.ts';
import { input } from '../tfjs/kernel.ts';

/** Shapes of the float32 outputs of the fused attention kernels, which have no WASM kernel to infer them from. */
export const attentionShapes = new Map<string, (inputs: KernelInputs) => number[][]>([
  [
    'Attention',
    (inputs) => {
      const { shape } = input(inputs, 'q');
      const [batchSize, queries, heads] = shape as [number, number, number];
      return [shape, [batchSize, heads, queries]];
    },
  ],
  ['AttentionGrad', (inputs) => ['q', 'k', 'v'].map((name) => input(inputs, name).shape)],
]);
