import { z } from 'zod';
import { applyLayers, type MultiHeadAttentionOptions, type SymbolicTensor, swiGlu } from '../../../program/layers.ts';
import { depth, only, positive, probability, size, type Task, width } from './architecture.ts';
import { causalHead } from './heads.ts';
import { activation, type Module, type Modules } from './modules.ts';
import { type RopeParameters, ropeParameters, rotaryOf } from './rope.ts';

/** The config.json settings that all decoders share, with Llama's defaults. Add more settings with zod's `extend`. */
export const decoderConfig = z.object({
  vocab_size: size.default(32_000),
  hidden_size: width.default(4096),
  intermediate_size: size.max(2 ** 17).default(11_008),
  num_hidden_layers: depth.default(32),
  num_attention_heads: width.default(32),
  num_key_value_heads: width.nullish(),
  head_dim: size.max(4096).optional(),
  max_position_embeddings: size.default(2048),
  hidden_act: activation.default('silu'),
  rms_norm_eps: positive.default(1e-6),
  attention_bias: z.boolean().default(false),
  attention_dropout: probability.default(0),
  tie_word_embeddings: z.boolean().default(false),
  // transformers 5 merged rope_theta and rope_scaling into rope_parameters.
  rope_parameters: ropeParameters.optional(),
  rope_scaling: ropeParameters.optional(),
  rope_theta: positive.default(10_000),
  partial_rotary_factor: only(1),
});

/** The result of parsing config.json with {@link decoderConfig} or an extension of it. */
export type DecoderConfig = z.output<typeof decoderConfig>;

export const layerTypes = z
  .array(z.enum(['full_attention', 'sliding_attention']))
  .max(256)
  .optional();

/** Arguments for zod's `refine`. They check that the list `setting` has one entry per layer. */
export const onePerLayer = <Setting extends string>(setting: Setting) =>
  [
    (config: { [Key in Setting]?: unknown[] | undefined } & { num_hidden_layers: number }) =>
      (config[setting]?.length ?? config.num_hidden_layers) === config.num_hidden_layers,
    { path: [setting] as string[], error: 'expected one for each of num_hidden_layers' },
  ] as const;
export const oneTypePerLayer = onePerLayer('layer_types');

/** How a decoder differs from Llama. `path` is the name of a decoder layer, such as `model.layers.0`. */
export interface DecoderOptions {
  /** Modules that follow the embedding. Default: none. */
  afterEmbedding?: Module[];
  /** Creates each normalization. Default: `nn.rmsNorm` with `rms_norm_eps`. */
  norm?: (name: string) => Module;
  /** A layer's first residual branch. Default: {@link selfAttention}, named `self_attn`. */
  attention?: (path: string, layer: number) => Module;
  /** A layer's second residual branch, or null if it has none. Default: {@link gatedMlp}, named `mlp`. */
  mlp?: ((path: string, layer: number) => Module) | null;
  /** Names of the normalizations before and after the attention and the MLP. Default: as in Llama, only before. */
  normNames?: Record<'attention' | 'mlp', [before: string | undefined, after?: string]>;
  /** The names of the embedding and of the last normalization. Default: `embed_tokens` and `norm`. */
  outerNames?: Record<'embedding' | 'norm', string>;
  /** A module to run after each decoder layer. `start` holds the model's token ids and embeddings. Default: none. */
  afterLayer?: (path: string, layer: number, start: Record<'tokenIds' | 'embeddings', SymbolicTensor>) => Module;
  /** Modules that follow a language model's output head. Default: none. */
  afterHead?: Module[];
}

/**
 * A causal model: an embedding, layers with two residual branches each, a normalization and the head that `task` adds.
 * @returns the token ids, `[batchSize, length]`, and for a language model the logits, `[batchSize, length, vocab_size]`
 * @throws ProgramError if the sequence length exceeds `max_position_embeddings`
 * @example
 * const build: Architecture<typeof decoderConfig>['build'] = (nn, config, task) =>
 *   decoder(nn, config, task, { norm: (name) => nn.layerNorm(name, 1e-5) });
 */
export function decoder(
  nn: Modules,
  config: DecoderConfig,
  task: Task,
  options: DecoderOptions = {},
): { inputs: SymbolicTensor; outputs: SymbolicTensor } {
  const {
    afterEmbedding = [],
    norm = (name) => nn.rmsNorm(name, { epsilon: config.rms_norm_eps }),
    attention = (path) => selfAttention(nn, config, `${path}.self_attn`),
    mlp = (path) => gatedMlp(nn, config, `${path}.mlp`),
    normNames = { attention: ['input_layernorm'], mlp: ['post_attention_layernorm'] },
    outerNames = { embedding: 'embed_tokens', norm: 'norm' },
    afterLayer,
    afterHead = [],
  } = options;
  const shape = [task.sequenceLength(config.max_position_embeddings)];
  const inputs = nn.tf.input({ name: 'input_ids', shape, dtype: 'int32' });
  const embedding = nn.embedding(`${task.backbone}.${outerNames.embedding}`, config.vocab_size, config.hidden_size);

  const embeddings = applyLayers(inputs, embedding, ...afterEmbedding);
  let x = embeddings;
  for (let layer = 0; layer < config.num_hidden_layers; layer++) {
    const path = `${task.backbone}.layers.${layer}`;
    const norms = (name: string | undefined) => (name === undefined ? [] : [norm(`${path}.${name}`)]);
    const residual = (branch: Module, [before, after]: (string | undefined)[]) =>
      nn.residual(x, ...norms(before), branch, ...norms(after));
    x = residual(attention(path, layer), normNames.attention);
    if (mlp) x = residual(mlp(path, layer), normNames.mlp);
    if (afterLayer) x = applyLayers(x, afterLayer(path, layer, { tokenIds: inputs, embeddings }));
  }
  const hiddenStates = applyLayers(x, norm(`${task.backbone}.${outerNames.norm}`));
  const languageModelHead = () => [causalHead(nn, embedding, config), ...afterHead];
  return { inputs, outputs: task.withHead({ inputs, hiddenStates, languageModelHead }).outputs };
}

/** How an attention module differs from `LlamaAttention`. */
export interface SelfAttentionOptions
  extends Pick<
    MultiHeadAttentionOptions,
    'useBias' | 'useOutputBias' | 'slidingWindow' | 'qkNorm' | 'scale' | 'outputGate' | 'temperature' | 'useSinks'
  > {
  /** The parameters of the rotary embeddings, or false for none. Default: the parameters in config.json. */
  rope?: RopeParameters | false | undefined;
  /** Whether rotary embeddings pair adjacent features, instead of features i and i + headDim / 2. Default: false. */
  interleavedRope?: boolean;
  /** Whether `qkv_proj` takes the place of `q_proj`, `k_proj` and `v_proj`. Default: false. */
  fused?: boolean;
}

/**
 * Causal grouped-query attention with rotary embeddings, like `LlamaAttention`. In a packed sequence, a token attends
 * only to its own document.
 * @example
 * const build: Architecture<typeof decoderConfig>['build'] = (nn, config, task) =>
 *   decoder(nn, config, task, { attention: (path) => selfAttention(nn, config, `${path}.attn`, { rope: false }) });
 */
export function selfAttention(
  nn: Modules,
  config: DecoderConfig,
  name: string,
  { rope = ropeOfConfig(config), interleavedRope = false, fused = false, ...options }: SelfAttentionOptions = {},
): Module {
  const { num_attention_heads: numHeads, head_dim: headDim = config.hidden_size / numHeads } = config;
  const sizes = { headDim, maxLength: config.max_position_embeddings };
  const pairing = interleavedRope && { interleaved: true };
  return (x) => {
    const attention = nn.attention(name, {
      projections: { ...(fused ? { qkv: 'qkv_proj' } : { q: 'q_proj', k: 'k_proj', v: 'v_proj' }), output: 'o_proj' },
      numHeads,
      numKeyValueHeads: config.num_key_value_heads ?? numHeads,
      headDim,
      causal: true,
      scale: headDim ** -0.5,
      ...(rope && { rotary: { ...rotaryOf(rope, { ...sizes, length: x.shape[1]! }), ...pairing } }),
      useBias: config.attention_bias,
      dropout: config.attention_dropout,
      ...options,
    });
    return applyLayers(x, attention);
  };
}

/** Collects the rotary parameters, some of which were top-level settings before transformers 5. */
export function ropeOfConfig(config: DecoderConfig): RopeParameters {
  const { rope_theta, partial_rotary_factor, rope_scaling, rope_parameters } = config;
  const share = Number(partial_rotary_factor ?? 1);
  return { rope_type: 'default', rope_theta, partial_rotary_factor: share, ...(rope_scaling ?? rope_parameters) };
}

/**
 * Computes down_proj(hidden_act(gate_proj(x)) · up_proj(x)), like `LlamaMLP`. By default, it has no biases and
 * `intermediate_size` hidden features.
 * @example
 * const build: Architecture<typeof decoderConfig>['build'] = (nn, config, task) =>
 *   decoder(nn, config, task, { mlp: (path) => gatedMlp(nn, config, `${path}.mlp`, { useBias: true }) });
 */
export function gatedMlp(
  nn: Modules,
  config: DecoderConfig,
  name: string,
  { useBias = false, units = config.intermediate_size } = {},
): Module {
  const linear = (projection: string, outputs: number) => nn.linear(`${name}.${projection}`, outputs, { useBias });
  return (x) => {
    const gate = applyLayers(x, linear('gate_proj', units), nn.activation(config.hidden_act));
    const up = applyLayers(x, linear('up_proj', units));
    return applyLayers([gate, up], nn.tf.layers.multiply(), linear('down_proj', config.hidden_size));
  };
}

/** A {@link gatedMlp} with SiLU, in which `gate_up_proj` takes the place of `gate_proj` and `up_proj`. */
export function fusedGatedMlp(nn: Modules, config: DecoderConfig, name: string): Module {
  const linear = (projection: string, outputs: number) =>
    nn.linear(`${name}.${projection}`, outputs, { useBias: false });
  return (x) =>
    applyLayers(
      x,
      linear('gate_up_proj', 2 * config.intermediate_size),
      swiGlu(),
      linear('down_proj', config.hidden_size),
    );
}
