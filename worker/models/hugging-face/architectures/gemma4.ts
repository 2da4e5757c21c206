import { z } from 'zod';
import { applyLayers, rmsNormalization, type SymbolicTensor } from '../../../program/layers.ts';
import { defineArchitecture, depth, positive, size, type Task, width } from './architecture.ts';
import { type DecoderOptions, decoder, decoderConfig, gatedMlp, layerTypes, oneTypePerLayer } from './decoder.ts';
import { expertCount } from './experts.ts';
import { activation, type Module, type Modules } from './modules.ts';
import { extendedRopeParameters, rotaryOf } from './rope.ts';

const { shape } = decoderConfig;
const headDim = shape.head_dim.unwrap();

const gemma4Config = decoderConfig.extend({
  vocab_size: size.default(262_144),
  hidden_size: width.default(2304),
  intermediate_size: shape.intermediate_size.unwrap().default(9216),
  num_hidden_layers: depth.default(30),
  num_attention_heads: width.default(8),
  num_key_value_heads: width.default(4),
  head_dim: headDim.default(256),
  global_head_dim: headDim.default(512),
  num_global_key_value_heads: width.optional(),
  // transformers saves `global_head_dim` and `num_global_key_value_heads` in `per_layer_config`, keyed by layer index.
  per_layer_config: z
    .record(z.string().regex(/^\d+$/), z.strictObject({ head_dim: headDim, num_key_value_heads: width }).partial())
    .optional(),
  attention_k_eq_v: z.boolean().default(false),
  num_kv_shared_layers: z.int().min(0).default(0),
  use_double_wide_mlp: z.boolean().default(false),
  use_bidirectional_attention: z.literal('vision').optional(),
  max_position_embeddings: size.default(131_072),
  sliding_window: size.default(512),
  layer_types: layerTypes,
  rope_parameters: z
    .strictObject({ full_attention: extendedRopeParameters, sliding_attention: extendedRopeParameters })
    .prefault({
      full_attention: { rope_type: 'proportional', partial_rotary_factor: 0.25, rope_theta: 1_000_000 },
      sliding_attention: { rope_type: 'default', rope_theta: 10_000 },
    }),
  hidden_activation: activation.default('gelu_pytorch_tanh'),
  tie_word_embeddings: z.boolean().default(true),
  final_logit_softcapping: positive.optional(),
  vocab_size_per_layer_input: size.default(262_144),
  hidden_size_per_layer_input: z.int().min(0).max(4096).default(256),
  enable_moe_block: z.boolean().default(false),
  num_experts: expertCount.optional(),
  top_k_experts: expertCount.optional(),
  moe_intermediate_size: width.optional(),
});
type Config = z.output<typeof gemma4Config>;

const llamaOf = (config: Config) => ({ ...config, rope_parameters: undefined, hidden_act: config.hidden_activation });
const layersOf = (config: Config) => Array.from({ length: config.num_hidden_layers }, (_, layer) => layer);
const sharesKeys = (config: Config, layer: number) => layer >= config.num_hidden_layers - config.num_kv_shared_layers;

/** The last layer always has full attention. */
function typeOf({ layer_types: types, num_hidden_layers }: Config, layer: number) {
  if (layer === num_hidden_layers - 1) return 'full_attention';
  return types?.[layer] ?? ((layer + 1) % 6 > 0 ? 'sliding_attention' : 'full_attention');
}

function hasKeysToShare(config: Config): boolean {
  const own = layersOf(config).filter((layer) => !sharesKeys(config, layer));
  return layersOf(config).every((layer) => own.some((other) => typeOf(config, other) === typeOf(config, layer)));
}

const hasExpertSizes = ({ enable_moe_block, num_experts, top_k_experts, moe_intermediate_size }: Config) =>
  !enable_moe_block || ![num_experts, top_k_experts, moe_intermediate_size].includes(undefined);

const withChecks = (schema: typeof gemma4Config) =>
  schema
    .refine(...oneTypePerLayer)
    .refine(hasKeysToShare, { path: ['num_kv_shared_layers'], error: 'no earlier layer has the same type' })
    .refine(
      (config) => config.hidden_size_per_layer_input === 0 || config.vocab_size <= config.vocab_size_per_layer_input,
      {
        path: ['vocab_size'],
        error:
          'the inputs of the layers have only vocab_size_per_layer_input rows, so neither addedTokens nor an adapter can enlarge the vocabulary',
      },
    )
    .refine(hasExpertSizes, {
      path: ['enable_moe_block'],
      error: 'it needs num_experts, top_k_experts and moe_intermediate_size',
    });

/**
 * The text models of Gemma 4 (Gemma Team, 2026). They are like Gemma 3, with larger heads in the full-attention layers.
 * The small models share keys and values between layers, and have per-layer embeddings. One model adds MoE blocks.
 */
const gemma4 = defineArchitecture({
  modelType: 'gemma4_text',
  classes: { languageModel: 'Gemma4ForCausalLM', classifier: false },
  config: withChecks(gemma4Config),
  unusedModules: (config) =>
    layersOf(config)
      .filter((layer) => sharesKeys(config, layer))
      .flatMap((layer) => ['k_proj', 'v_proj', 'k_norm'].map((module) => `layers.${layer}.self_attn.${module}`)),

  build(nn, config, task) {
    const cap = config.final_logit_softcapping;
    return decoder(nn, llamaOf(config), task, {
      afterEmbedding: [nn.multiplyBy(Math.sqrt(config.hidden_size))],
      attention: attention(nn, config),
      mlp: (path, layer) => feedForward(nn, config, path, layer),
      normNames: {
        attention: ['input_layernorm', 'post_attention_layernorm'],
        mlp: [undefined, 'post_feedforward_layernorm'],
      },
      afterLayer: endOfLayer(nn, config, task),
      afterHead: cap === undefined ? [] : [nn.multiplyBy(1 / cap), nn.activation('tanh'), nn.multiplyBy(cap)],
    });
  },
});

/** The text model of Gemma 4 12B, which has neither experts nor per-layer embeddings. */
defineArchitecture({
  ...gemma4,
  modelType: 'gemma4_unified_text',
  classes: { languageModel: 'Gemma4UnifiedForCausalLM', classifier: false },
  config: withChecks(
    gemma4Config.extend({
      max_position_embeddings: size.default(262_144),
      sliding_window: size.default(1024),
      hidden_size_per_layer_input: z.int().min(0).max(0).default(0),
      enable_moe_block: z
        .boolean()
        .refine((isEnabled) => !isEnabled, 'this model_type has no experts')
        .default(false),
    }),
  ),
});

function headsOf(config: Config, layer: number): { headDim: number; keyHeads: number } {
  const isGlobal = typeOf(config, layer) === 'full_attention';
  const globalHeads = config.attention_k_eq_v ? config.num_global_key_value_heads : undefined;
  const implied = isGlobal ? { head_dim: config.global_head_dim, num_key_value_heads: globalHeads } : undefined;
  const saved = Object.entries(config.per_layer_config ?? {}).find(([index]) => Number(index) === layer)?.[1];
  const own = config.per_layer_config === undefined ? implied : saved;
  return {
    headDim: own?.head_dim ?? config.head_dim,
    keyHeads: own?.num_key_value_heads ?? config.num_key_value_heads,
  };
}

/**
 * Builds the attention blocks. The last `num_kv_shared_layers` layers compute no keys or values. Each of them reuses
 * the keys and values of the latest earlier layer with the same attention type (sliding or full).
 */
function attention(nn: Modules, config: Config): NonNullable<DecoderOptions['attention']> {
  const norm = { epsilon: config.rms_norm_eps };
  const keysAndValues = new Map<string, SymbolicTensor[]>();
  return (path, layer) => (x) => {
    const name = `${path}.self_attn`;
    const type = typeOf(config, layer);
    const length = x.shape[1]!;
    const { headDim, keyHeads } = headsOf(config, layer);
    const linear = (module: string, units: number) =>
      nn.linear(`${name}.${module}`, units, { useBias: config.attention_bias });
    const project = (module: string, heads: number) =>
      applyLayers(x, linear(module, heads * headDim), nn.tf.layers.reshape({ targetShape: [length, heads, headDim] }));

    const queries = applyLayers(project('q_proj', config.num_attention_heads), nn.rmsNorm(`${name}.q_norm`, norm));
    if (!sharesKeys(config, layer)) {
      const keys = project('k_proj', keyHeads);
      const values = config.attention_k_eq_v && type === 'full_attention' ? keys : project('v_proj', keyHeads);
      keysAndValues.set(type, [
        applyLayers(keys, nn.rmsNorm(`${name}.k_norm`, norm)),
        applyLayers(values, rmsNormalization({ ...norm, useScale: false })),
      ]);
    }
    const attended = nn.causalAttention(name, [queries, ...keysAndValues.get(type)!], {
      scale: 1,
      rotary: rotaryOf(config.rope_parameters[type], { headDim, length, maxLength: config.max_position_embeddings }),
      slidingWindow: type === 'sliding_attention' ? config.sliding_window : undefined,
      dropout: config.attention_dropout,
    });
    return applyLayers(attended, linear('o_proj', config.hidden_size));
  };
}

/** The MLP, the experts and the router each normalize the input in their own way. */
function feedForward(nn: Modules, config: Config, path: string, layer: number): Module {
  const epsilon = config.rms_norm_eps;
  const norm = (name: string) => nn.rmsNorm(`${path}.${name}`, { epsilon });
  const units = config.intermediate_size * (config.use_double_wide_mlp && sharesKeys(config, layer) ? 2 : 1);
  return (x) => {
    const mlp = gatedMlp(nn, llamaOf(config), `${path}.mlp`, { units });
    const dense = applyLayers(x, norm('pre_feedforward_layernorm'), mlp);
    if (!config.enable_moe_block) return dense;
    const experts = nn.experts(`${path}.experts`, {
      router: `${path}.router`,
      routerKey: 'proj.weight',
      numExperts: config.num_experts!,
      topK: config.top_k_experts!,
      units: config.moe_intermediate_size!,
      activation: config.hidden_activation,
      useExpertScale: true,
    });
    const routerNorm = nn.rmsNorm(`${path}.router`, { epsilon, key: 'scale' });
    const routerInput = applyLayers(x, routerNorm, nn.multiplyBy(config.hidden_size ** -0.5));
    const routed = applyLayers([applyLayers(x, norm('pre_feedforward_layernorm_2')), routerInput], experts);
    return nn.add(
      applyLayers(dense, norm('post_feedforward_layernorm_1')),
      applyLayers(routed, norm('post_feedforward_layernorm_2')),
    );
  };
}

/** Builds the end of a decoder layer. It mixes in the per-layer embedding, if there is one, and scales the result. */
function endOfLayer(nn: Modules, config: Config, task: Task): NonNullable<DecoderOptions['afterLayer']> {
  const { hidden_size_per_layer_input: units, num_hidden_layers: layers } = config;
  const { layers: tfLayers } = nn.tf;
  // `remaining` holds the per-layer embeddings of the current layer and all later layers, and shrinks with each layer.
  // If every layer sliced the full tensor instead, every layer would produce a gradient of the full size.
  let remaining: SymbolicTensor | undefined;
  const crop = (before: number, after: number) =>
    tfLayers.cropping2D({
      cropping: [
        [0, 0],
        [before, after],
      ],
    });
  return (path, layer, start) => (x) => {
    const scale = nn.scalar(`${path}.layer_scalar`);
    if (units === 0) return applyLayers(x, scale);
    remaining = remaining ? applyLayers(remaining, crop(1, 0)) : perLayerInputs(nn, config, task, start);
    const flatten = tfLayers.reshape({ targetShape: [x.shape[1]!, units] });
    const own = applyLayers(remaining, crop(0, layers - layer - 1), flatten);
    const linear = (module: string, outputs: number) => nn.linear(`${path}.${module}`, outputs, { useBias: false });
    const gate = applyLayers(x, linear('per_layer_input_gate', units), nn.activation(config.hidden_activation));
    const norm = nn.rmsNorm(`${path}.post_per_layer_input_norm`, { epsilon: config.rms_norm_eps });
    const update = applyLayers(
      [gate, own],
      tfLayers.multiply(),
      linear('per_layer_projection', config.hidden_size),
      norm,
    );
    return applyLayers(nn.add(x, update), scale);
  };
}

/** Returns `[batchSize, length, layers, hidden_size_per_layer_input]`. */
function perLayerInputs(
  nn: Modules,
  config: Config,
  { backbone }: Task,
  { tokenIds, embeddings }: Record<'tokenIds' | 'embeddings', SymbolicTensor>,
): SymbolicTensor {
  const { hidden_size_per_layer_input: units, num_hidden_layers: layers } = config;
  const byLayer = () => nn.tf.layers.reshape({ targetShape: [tokenIds.shape[1]!, layers, units] });
  const table = nn.embedding(`${backbone}.embed_tokens_per_layer`, config.vocab_size_per_layer_input, layers * units);
  const lookedUp = applyLayers(tokenIds, table, nn.multiplyBy(Math.sqrt(units)), byLayer());
  const projected = applyLayers(
    embeddings,
    nn.linear(`${backbone}.per_layer_model_projection`, layers * units, { useBias: false }),
    nn.multiplyBy(config.hidden_size ** -0.5),
    byLayer(),
    nn.rmsNorm(`${backbone}.per_layer_projection_norm`, { epsilon: config.rms_norm_eps }),
  );
  return applyLayers(nn.add(projected, lookedUp), nn.multiplyBy(Math.SQRT1_2));
}
