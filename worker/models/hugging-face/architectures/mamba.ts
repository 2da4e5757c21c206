import { z } from 'zod';
import { applyLayers, type Mamba2Options } from '../../../program/layers.ts';
import { positive, size } from './architecture.ts';
import type { DecoderConfig } from './decoder.ts';
import type { Module, Modules } from './modules.ts';

/** The schema of Mamba-2's sizes. The limit is generous: Nemotron-H 56B has 256 heads and a state size of 256. */
export const mambaSize = size.max(1024);

const noLimit = z.object({ __float__: z.literal('Infinity') }).transform(() => undefined);

/** The settings of config.json that all models with Mamba-2 share. Add them to `decoderConfig` with `extend`. */
export const mambaConfig = { time_step_limit: z.tuple([z.number().min(0), positive.or(noLimit)]).optional() };

/**
 * The schemas for the values in `layer_types` that mean a Mamba-2 layer or an attention layer. Each schema accepts two
 * names, because transformers 5 calls these layers `linear_attention` and `full_attention`.
 */
export const mambaLayerType = z.enum(['mamba', 'linear_attention']).transform(() => 'mamba' as const);
export const attentionLayerType = z.enum(['attention', 'full_attention']).transform(() => 'attention' as const);

interface MambaMixerOptions extends Mamba2Options {
  numGroups: number;
  useProjectionBias: boolean;
  /**
   * Whether LoRA may adapt `out_proj`. For some models, PEFT refuses to adapt `out_proj`, because their fused CUDA
   * kernel would bypass the adapter.
   */
  isOutputAdaptable: boolean;
}

/** Mamba-2 with its projections and normalization, like `Mamba2Mixer`. No state passes between packed documents. */
export function mambaMixer(
  nn: Modules,
  config: DecoderConfig & z.output<z.ZodObject<typeof mambaConfig>>,
  name: string,
  { useProjectionBias: useBias, isOutputAdaptable, ...options }: MambaMixerOptions,
): Module {
  const { numHeads, headDim, numGroups, stateSize } = options;
  const [minTimeStep = 0, maxTimeStep] = config.time_step_limit ?? [];
  return (x) =>
    applyLayers(
      x,
      nn.linear(`${name}.in_proj`, 2 * numHeads * headDim + 2 * numGroups * stateSize + numHeads, { useBias }),
      nn.mamba2(name, { ...options, minTimeStep, maxTimeStep }),
      nn.rmsNorm(`${name}.norm`, { epsilon: config.rms_norm_eps, numGroups }),
      nn.linear(`${name}.out_proj`, config.hidden_size, { useBias, isAdaptable: isOutputAdaptable }),
    );
}
