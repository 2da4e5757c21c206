import { z } from 'zod';
import { applyLayers } from '../../../program/layers.ts';
import { size } from './architecture.ts';
import { type DecoderConfig, gatedMlp } from './decoder.ts';
import type { ExpertsOptions, Module, Modules } from './modules.ts';

/** The schema for a number of experts. The limit is generous: Kimi K2 has 384 experts, and Qwen3-Next has 512. */
export const expertCount = size.max(4096);

/** The settings of config.json for the load-balancing loss. Add them to `decoderConfig` with `extend`. */
export const loadBalancingConfig = {
  output_router_logits: z.boolean().default(false),
  router_aux_loss_coef: z.number().min(0).default(0.001),
};

/** The options of a mixture-of-experts block: its sizes, and how it differs from Qwen3's block. */
export interface MixtureOfExpertsOptions
  extends Omit<ExpertsOptions, 'router' | 'activation' | 'gated' | 'loadBalancingWeight'> {
  /** The name of the router's module within the block. Default: `gate`. */
  router?: string;
  /**
   * Adds a shared expert: a {@link gatedMlp} that processes every token. Its output is added to the block's output.
   * `gate` names a linear module with one output. The sigmoid of that output scales the shared expert. Default: none.
   */
  shared?: { name: string; units: number; gate?: string } | undefined;
}

/**
 * Routes each token to its `topK` experts, like `Qwen3MoeSparseMoeBlock`. Each expert is a {@link gatedMlp}. No token
 * is dropped. The experts are in the submodule `experts`. Weight files may store them separately or stacked.
 * @throws TypeError if an option is invalid
 * @example
 * const build: Architecture<typeof decoderConfig>['build'] = (nn, config, task) =>
 *   decoder(nn, config, task, {
 *     mlp: (path) => mixtureOfExperts(nn, config, `${path}.mlp`, { numExperts: 64, topK: 8, units: 1024 }),
 *   });
 */
export function mixtureOfExperts(
  nn: Modules,
  config: DecoderConfig & { output_router_logits?: boolean; router_aux_loss_coef?: number },
  name: string,
  { router = 'gate', shared, ...options }: MixtureOfExpertsOptions,
): Module {
  return (x) => {
    const experts = nn.experts(`${name}.experts`, {
      ...options,
      router: `${name}.${router}`,
      activation: config.hidden_act,
      loadBalancingWeight: config.output_router_logits ? (config.router_aux_loss_coef ?? 0) : 0,
    });
    const routed = applyLayers(x, experts);
    if (shared === undefined) return routed;
    const common = applyLayers(x, gatedMlp(nn, config, `${name}.${shared.name}`, { units: shared.units }));
    if (shared.gate === undefined) return nn.add(routed, common);
    const gate = nn.linear(`${name}.${shared.gate}`, 1, { useBias: false });
    const share = applyLayers(x, gate, nn.tf.layers.activation({ activation: 'sigmoid' }));
    return nn.add(routed, applyLayers([common, share], nn.tf.layers.multiply()));
  };
}
