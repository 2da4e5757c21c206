import type { Kernel } from '../kernel.ts';
import { convolutions } from './convolution.ts';
import { elementwise } from './elementwise.ts';
import { gathers } from './gather.ts';
import { images } from './image.ts';
import { losses } from './loss.ts';
import { matmuls } from './matmul.ts';
import { normalizations } from './normalization.ts';
import { poolings } from './pooling.ts';
import { reductions } from './reduction.ts';
import { shapes } from './shape.ts';

/** All native kernels, keyed by their TensorFlow.js or tfjs/fused-kernels name. */
export const kernels: ReadonlyMap<string, Kernel> = new Map([
  ...convolutions,
  ...elementwise,
  ...gathers,
  ...images,
  ...losses,
  ...normalizations,
  ...poolings,
  ...matmuls,
  ...reductions,
  ...shapes,
]);
