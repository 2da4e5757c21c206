import { activations } from './activation.ts';
import { attentions } from './attention.ts';
import { blockQuantizations } from './block-quantization.ts';
import { convolutions } from './convolution.ts';
import { creations } from './creation.ts';
import { elementwise } from './elementwise.ts';
import { fp8Kernels } from './fp8.ts';
import { groupedLinears } from './grouped-linear.ts';
import { indexing } from './indexing.ts';
import type { Lowering } from './lowering.ts';
import { matmuls } from './matmul.ts';
import { normalizations } from './normalization.ts';
import { optimizers } from './optimizer.ts';
import { poolings } from './pooling.ts';
import { reductions } from './reduction.ts';
import { resizes } from './resize.ts';
import { shapes } from './shape.ts';
import { softmaxes } from './softmax.ts';
import { warps } from './warp.ts';

/** Maps each kernel name to its StableHLO lowering. Covers TensorFlow.js kernels and Hayate's own kernels. */
export const lowerings: ReadonlyMap<string, Lowering> = new Map(
  [
    activations,
    attentions,
    blockQuantizations,
    convolutions,
    creations,
    elementwise,
    fp8Kernels,
    groupedLinears,
    indexing,
    matmuls,
    normalizations,
    optimizers,
    poolings,
    reductions,
    resizes,
    shapes,
    softmaxes,
    warps,
  ].flatMap((group) => Object.entries(group)),
);
