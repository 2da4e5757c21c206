import { z } from 'zod';
import type { Tf } from '../engine/tf.ts';
import type { OptimizerOptions } from '../program/define.ts';
import { applyLayers, multiHeadAttention } from '../program/layers.ts';

export type Node = ReturnType<Tf['input']>;

/** The default sizes are the same as in GPT-2 124M and ViT-B. */
export const transformerParameters = {
  layers: z.int().min(1).max(256).default(12),
  heads: z.int().min(1).max(256).default(12),
  hiddenSize: z.int().min(1).max(16_384).default(768),
  learningRate: z.number().positive().default(1e-4),
};

interface Architecture {
  layers: number;
  heads: number;
  hiddenSize: number;
  causal: boolean;
  activation: 'gelu' | 'gelu_new';
  epsilon: number;
}

/** Applies pre-norm blocks and a final layer norm to `[batchSize, length, hiddenSize]`, with GPT-2's initialization. */
export function transformer(tf: Tf, input: Node, architecture: Architecture): Node {
  const { layers, heads: numHeads, hiddenSize, causal, activation, epsilon } = architecture;
  const kernelInitializer = tf.initializers.randomNormal({ stddev: 0.02 });
  // Scale down the output projections, so that the variance of the residual stream does not grow with the depth.
  const outputInitializer = tf.initializers.randomNormal({ stddev: 0.02 / Math.sqrt(2 * layers) });
  const norm = (name: string) => tf.layers.layerNormalization({ name, epsilon });
  let x = input;
  for (let layer = 0; layer < layers; layer++) {
    const at = `blocks.${layer}`;
    const attention = multiHeadAttention({
      name: `${at}.attention`,
      numHeads,
      causal,
      kernelInitializer,
      outputInitializer,
    });
    const up = tf.layers.dense({ name: `${at}.up`, units: 4 * hiddenSize, activation, kernelInitializer });
    const down = tf.layers.dense({ name: `${at}.down`, units: hiddenSize, kernelInitializer: outputInitializer });
    x = applyLayers([x, applyLayers(x, norm(`${at}.norm1`), attention)], tf.layers.add());
    x = applyLayers([x, applyLayers(x, norm(`${at}.norm2`), up, down)], tf.layers.add());
  }
  return applyLayers(x, norm('norm'));
}

export function transformerOptimizer({ learningRate }: { learningRate: number }): OptimizerOptions {
  return {
    kind: 'adamw',
    learningRate,
    epsilon: 1e-8,
    weightDecay: { rate: 0.01, except: ['*bias', '*/gamma', '*/beta'] },
  };
}
