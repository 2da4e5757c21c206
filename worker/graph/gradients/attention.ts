import { type Tensor, tf } from '../../engine/tf.ts';
import type { FusedAttention } from '../../layers/dot-product-attention.ts';
import type { GradientRule } from './rule.ts';

/**
 * Records attention as one fused kernel. A layer with dropout uses plain ops instead, because cuDNN's dropout cannot be
 * seeded per step and rank. The names of such layers are added to `unfusedLayers`.
 */
export function attentionKernel(unfusedLayers: Set<string>): FusedAttention {
  return ({ q, k, v, mask, positions, sinks, maxDocuments, causal, window, scale, dropout, layerName }) => {
    const inputs = { q, k, v, ...(mask && { mask }), ...(positions && { positions }), ...(sinks && { sinks }) };
    const attrs = {
      causal,
      scale,
      ...(window !== undefined && { window }),
      ...(maxDocuments !== undefined && { maxDocuments }),
    };
    if (dropout === 0) return tf.engine().runKernel<Tensor[]>('Attention', inputs, attrs)[0];
    unfusedLayers.add(layerName);
    return undefined;
  };
}

export function unfusedAttentionNotes(unfusedLayers: ReadonlySet<string>): string[] {
  if (unfusedLayers.size === 0) return [];
  return [
    `attention is not fused in ${[...unfusedLayers].join(', ')}, because it has dropout; set dropout: 0 to save time and memory`,
  ];
}

/** One kernel computes the gradients of all attention inputs. The kernel runs when the first gradient is requested. */
export const attention: GradientRule = ({ dy, input, inputShape, output, attrs }) => {
  let gradients: Tensor[] | undefined;
  const gradient = (index: number) => () => {
    const given = ['q', 'k', 'v', 'mask', 'positions', 'sinks'].filter((name) => inputShape(name).length > 0);
    const forward = Object.fromEntries(given.map((name) => [name, input(name)]));
    const inputs = { ...forward, y: output(0), logSumExp: output(1), dy };
    gradients ??= tf.engine().runKernel<Tensor[]>('AttentionGrad', inputs, attrs as never);
    return gradients[index] as Tensor;
  };
  const hasSinks = inputShape('sinks').length > 0;
  return { q: gradient(0), k: gradient(1), v: gradient(2), ...(hasSinks && { sinks: gradient(3) }) };
};
