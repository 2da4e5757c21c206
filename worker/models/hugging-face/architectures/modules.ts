import { isDeepStrictEqual } from 'node:util';
import { z } from 'zod';
import type { Tf } from '../../../engine/tf.ts';
import {
  applyLayers,
  type CausalAttentionOptions,
  causalAttention,
  classToken,
  type GatedDeltaRuleOptions,
  gatedDeltaRule,
  type Layer,
  latentAttention,
  loraDense,
  loraEmbedding,
  type Mamba2Options,
  type MultiHeadAttentionOptions,
  mamba2,
  multiHeadAttention,
  positionEmbedding,
  type RmsNormalizationOptions,
  type RoutedExpertsOptions,
  type RoutingOptions,
  rmsNormalization,
  routedExperts,
  type SymbolicTensor,
  scale,
  tiedOutputHead,
  trainableTokensEmbedding,
  trainableTokensHead,
} from '../../../program/layers.ts';
import type { TrainableTokens, WeightMapping } from '../../../program/pretrained.ts';
import type { LoraSize, LoraTargets, ModuleKind } from './lora-targets.ts';

const activations = {
  gelu: 'gelu',
  gelu_new: 'gelu_new',
  gelu_pytorch_tanh: 'gelu_new',
  relu: 'relu',
  relu2: 'relu2',
  silu: 'swish',
  swish: 'swish',
  tanh: 'tanh',
} as const;
/** The `hidden_act` of config.json. */
export type Activation = keyof typeof activations;
export const activation = z.enum(Object.keys(activations) as Activation[]);

/** Options of a linear module. */
interface LinearOptions {
  /** Default: true. */
  useBias?: boolean;
  /** Whether the weight is stored as `[inputs, outputs]`, as in GPT-2's `Conv1D`. Default: false. */
  isConv1D?: boolean;
}

/** Options of an attention module. */
interface AttentionOptions extends MultiHeadAttentionOptions, LinearOptions {
  /** Features of each head. */
  headDim: number;
  /** Dropout rate of the attention weights. */
  dropout: number;
  /** The name of each projection's submodule, such as `q_proj` for `q`. */
  projections: Record<'q' | 'k' | 'v' | 'output', string> | Record<'qkv' | 'output', string>;
}

/** Options of the experts of a layer. */
export interface ExpertsOptions
  extends RoutingOptions,
    Pick<
      RoutedExpertsOptions,
      'numExperts' | 'topK' | 'units' | 'gated' | 'loadBalancingWeight' | 'useBias' | 'clampedSwiGlu'
    > {
  /** The name of the router module, which also holds `e_score_correction_bias` and `per_expert_scale` if they exist. */
  router: string;
  /** The name of the weight matrix within the router module. Default: `weight`. */
  routerKey?: string;
  /** The activation of the experts, by its name in config.json. */
  activation: Activation;
  /** Whether the parameters are `[experts, inputs, outputs]`, as in gpt-oss. Default: false. */
  isTransposed?: boolean;
}

type ExpertsTarget = NonNullable<RoutedExpertsOptions['lora']>['targets'][number];

interface ModuleOptions {
  initializerRange: number;
  lora: LoraTargets | undefined;
  /** The targets of a LoRA adapter that is merged into the weights on loading. Unset if there is no such adapter. */
  mergedLora?: LoraTargets | undefined;
  /** With LoRA, the token ids that get trainable rows in the embedding and in the output head. */
  trainableTokens: TrainableTokens;
  attentionDropout: number | undefined;
  routerAuxLossCoef: number | undefined;
  /** The model's `position_ids` input. Set only if each sequence packs several documents. */
  positions: SymbolicTensor | undefined;
  maxDocuments: number | undefined;
}

/** A layer, or a function that applies layers to a tensor. Use a function to pass extra inputs to a layer. */
export type Module = Layer | ((x: SymbolicTensor) => SymbolicTensor);

/**
 * The counterparts of `torch.nn` modules. Each method creates a layer that is named after the PyTorch module, and
 * records the state dict keys of the layer's weights. With LoRA, the method also freezes the layer or adds an adapter.
 */
export class Modules {
  /** TensorFlow.js, for layers without weights. */
  readonly tf: Tf;
  /** @internal */
  readonly weights: WeightMapping[] = [];
  readonly #options: ModuleOptions;
  readonly #initializer: ReturnType<Tf['initializers']['zeros']>;

  /** @internal */
  constructor(tf: Tf, options: ModuleOptions) {
    this.tf = tf;
    this.#options = options;
    this.#initializer = tf.initializers.randomNormal({ stddev: options.initializerRange });
  }

  /**
   * `nn.Linear`.
   * @param options `isAdaptable` is false if PEFT refuses a LoRA adapter for the module
   */
  linear(name: string, units: number, options: LinearOptions & { isAdaptable?: boolean } = {}): Layer {
    const { useBias = true, isConv1D = false, isAdaptable = true } = options;
    const { treatment, trainable, role } = this.#select(name, isAdaptable ? 'linear' : 'unadaptable');
    this.#map(name, { kernel: 'weight' }, isConv1D ? 'same' : 'transposed', role);
    if (useBias) this.#map(name, { bias: 'bias' }, 'same', role);
    const dense = { name, units, useBias, kernelInitializer: this.#initializer };
    if (name === 'lm_head' && this.#trainsTokenRows('head', treatment))
      return trainableTokensHead({ ...this.#tokenRows(name, 'head'), vocabSize: units });
    if (treatment !== 'adapted') return this.tf.layers.dense({ ...dense, trainable });
    return loraDense({ ...dense, ...this.#options.lora!.options, ...this.#mapAdapter(`${name}/`, name) });
  }

  /** A linear layer of a classifier. It is trained in full even with LoRA. */
  head(name: string, units: number, { useBias = true } = {}): Layer {
    this.#map(name, { kernel: 'weight' }, 'transposed', 'head');
    if (useBias) this.#map(name, { bias: 'bias' }, 'same', 'head');
    return this.tf.layers.dense({ name, units, useBias, kernelInitializer: this.#initializer });
  }

  /**
   * An output head that shares the weight of `embedding`. If LoRA trains only the head or only the embedding, the head
   * is untied, as in PEFT. The head is then a linear layer that starts as a copy of the embedding.
   * @param options if the tied `nn.Linear` is a submodule of `name`, `linear` gives the submodule's full name
   */
  tiedHead(name: string, embedding: Layer, { useBias = false, linear = name } = {}): Layer {
    const { lora, mergedLora, trainableTokens } = this.#options;
    const targets = lora ?? mergedLora;
    const mappingOf = (weight: string) => this.weights.find((each) => each.name === weight)!;
    mappingOf(`${embedding.name}/embeddings`).tiedKey = `${linear}.weight`;
    const hasOwnTokens = !isDeepStrictEqual(trainableTokens.embedding, trainableTokens.head);
    const trainsTokens = trainableTokens.embedding.length > 0;
    if (targets?.separates(embedding.name, useBias ? undefined : name, trainsTokens) || hasOwnTokens) {
      if (useBias)
        targets!.refuse(`LoRA cannot train ${embedding.name}, which is tied to ${name}; remove it from lora`);
      const head = this.linear(name, Number(embedding.getConfig()['inputDim']), { useBias: false });
      mappingOf(`${name}/kernel`).tiedTo = `${embedding.name}.weight`;
      return head;
    }
    if (useBias) this.#map(name, { bias: 'bias' });
    if (useBias && linear !== name) mappingOf(`${name}/bias`).tiedKey = `${linear}.bias`;
    return tiedOutputHead({ name, embedding, useBias, trainable: lora === undefined });
  }

  /** Creates a {@link multiHeadAttention}. In a packed sequence, documents do not attend to each other. */
  attention(name: string, { projections, isConv1D = false, ...options }: AttentionOptions): Module {
    const { numHeads, numKeyValueHeads = numHeads, headDim, useBias = true, useOutputBias = useBias } = options;
    const { lora, positions, maxDocuments, attentionDropout: dropout = options.dropout } = this.#options;
    const inputs = 'qkv' in projections ? [projections.qkv] : [projections.q, projections.k, projections.v];
    const queryHeads = options.outputGate ? 2 * numHeads : numHeads;
    const units = [queryHeads, numKeyValueHeads, numKeyValueHeads].map((heads) => heads * headDim);
    const mapInputs = (weight: string, key: string, layout: WeightMapping['layout']) => {
      const keys = inputs.map((module) => `${name}.${module}.${key}`);
      const parts = keys.length > 1 && { units };
      this.weights.push({ name: `${name}/qkv_${weight}`, keys, ...parts, layout, role: 'backbone' });
    };
    const layout = isConv1D ? 'same' : 'transposed';
    mapInputs('kernel', 'weight', layout);
    this.#map(name, { output_kernel: `${projections.output}.weight` }, layout);
    if (useBias) mapInputs('bias', 'bias', 'same');
    if (useOutputBias) this.#map(name, { output_bias: `${projections.output}.bias` });
    if (options.qkNorm) this.#map(name, { q_gamma: 'q_norm.weight', k_gamma: 'k_norm.weight' });
    if (options.useSinks) this.#map(name, { sinks: 'sinks' });

    const adapted = Object.entries(projections).filter(
      ([, module]) => this.#select(`${name}.${module}`, 'attention').treatment === 'adapted',
    );
    const sizes = adapted.map(([projection, module]) =>
      this.#mapAdapter(`${name}/${projection}_`, `${name}.${module}`),
    );
    if (sizes.some((size) => !isDeepStrictEqual(size, sizes[0])))
      lora!.refuse('the projections of one attention differ in rank or alpha; remove lora to merge the adapter');
    const targets = adapted.map(([projection]) => projection as keyof typeof projections);
    const adapters = lora && { lora: { ...lora.options, ...sizes[0], targets } };
    const settings = { ...options, ...adapters, name, dropout, kernelInitializer: this.#initializer };
    if (positions === undefined) return multiHeadAttention(settings);
    return (x) => applyLayers([x, positions], multiHeadAttention({ ...settings, packed: true, maxDocuments }));
  }

  /** Applies {@link gatedDeltaRule} to `[qkv, b, a]`. The module `name` has `conv1d`, `A_log` and `dt_bias`. */
  gatedDeltaRule(name: string, inputs: SymbolicTensor[], options: GatedDeltaRuleOptions): SymbolicTensor {
    this.#map(name, { conv_kernel: 'conv1d.weight' }, 'transposed');
    this.#map(name, { a_log: 'A_log', dt_bias: 'dt_bias' });
    const layer = gatedDeltaRule({
      ...options,
      name,
      kernelInitializer: this.#initializer,
      trainable: this.#trainable,
    });
    return applyLayers([inputs, this.#options.positions ?? []].flat(), layer);
  }

  /**
   * Creates a {@link mamba2} layer. The PyTorch module `name` holds `conv1d`, `A_log`, `dt_bias` and `D`. In a packed
   * sequence, no state carries over from one document to the next.
   */
  mamba2(name: string, options: Mamba2Options): Module {
    this.#map(name, { conv_kernel: 'conv1d.weight' }, 'transposed');
    if (options.useBias !== false) this.#map(name, { conv_bias: 'conv1d.bias' });
    this.#map(name, { a_log: 'A_log', dt_bias: 'dt_bias', d: 'D' });
    const layer = mamba2({ ...options, name, kernelInitializer: this.#initializer, trainable: this.#trainable });
    const { positions } = this.#options;
    return positions === undefined ? layer : (x) => applyLayers([x, positions], layer);
  }

  /** Applies {@link causalAttention} to `[q, k, v]`. In a packed sequence, documents do not attend to each other. */
  causalAttention(name: string, inputs: SymbolicTensor[], options: CausalAttentionOptions): SymbolicTensor {
    return this.#attend(causalAttention, inputs, { ...options, name });
  }

  /** Applies {@link latentAttention} to `[q, kv, sharedKey]`. Packed documents do not attend to each other. */
  latentAttention(name: string, inputs: SymbolicTensor[], options: CausalAttentionOptions): SymbolicTensor {
    return this.#attend(latentAttention, inputs, { ...options, name });
  }

  /** Creates {@link routedExperts}. The module `name` has `down_proj`, and either `gate_up_proj` or `up_proj`. */
  experts(name: string, { router, routerKey = 'weight', activation, isTransposed, ...options }: ExpertsOptions): Layer {
    const {
      lora,
      mergedLora,
      routerAuxLossCoef: loadBalancingWeight = options.loadBalancingWeight ?? 0,
    } = this.#options;
    const map = (weight: string, key: string, more: Partial<WeightMapping> = {}) =>
      this.weights.push({ name: `${name}/${weight}`, keys: [key], layout: 'same', role: 'backbone', ...more });
    if (lora?.isToBeSaved(router))
      lora.refuse('LoRA cannot train the routers; remove them from modulesToSave, or remove lora to train all weights');
    map('router', `${router}.${routerKey}`, { otherKeys: [] });
    if (options.useBias) {
      map('router_bias', `${router}.bias`);
      this.#map(name, { gate_up_bias: 'gate_up_proj_bias', down_bias: 'down_proj_bias' });
    }
    if (options.useSelectionBias) map('selection_bias', `${router}.e_score_correction_bias`);
    if (options.useExpertScale) map('expert_scale', `${router}.per_expert_scale`);

    const sizes: Partial<Record<ExpertsTarget, LoraSize>> = {};
    const mapAdapter = (target: ExpertsTarget, peftName: string, wrapper: string) => {
      const size = lora!.sizeOf(peftName);
      const isRouter = target === 'router';
      const adapts = isRouter ? `${name}/router` : `${name}/${target}_kernel`;
      const adapter = { role: 'adapter', adapts, ...this.#scaleOf(size) } as const;
      map(`${target}_lora_a`, `${wrapper}.lora_A.weight`, { ...adapter, layout: isRouter ? 'same' : 'stackedRows' });
      map(`${target}_lora_b`, `${wrapper}.lora_B.weight`, { ...adapter, layout: isRouter ? 'same' : 'interleaved' });
      sizes[target] = size;
    };
    const routerParameter = `${router}.${routerKey}`;
    const adaptedRouter = (lora ?? mergedLora)?.selectRouter(routerParameter);
    if (lora && adaptedRouter) mapAdapter('router', adaptedRouter, routerParameter.replace(/\.\w+$/, ''));

    const projections = [options.gated === false ? 'up' : 'gate_up', 'down'] as const;
    const targets = projections.filter((each) => (lora ?? mergedLora)?.selectExperts(`${name}.${each}_proj`));
    for (const projection of projections) {
      // PEFT wraps the experts module once for each adapted projection. If both projections are adapted, the first
      // adapter is in the inner wrapper, so its state dict keys have an extra `.base_layer`.
      const wrapper = projection === targets.at(-1) ? name : `${name}.base_layer`;
      const updateKeys = [`${wrapper}.lora_A.weight`, `${wrapper}.lora_B.weight`] as const;
      const isAdapted = targets.includes(projection);
      const keysOfEachExpert = projection.split('_').map((part) => `${name}.*.${part}_proj.weight`);
      map(`${projection}_kernel`, `${name}.${projection}_proj`, {
        ...(isTransposed ? { layout: 'transposedStack' } : { otherKeys: [keysOfEachExpert] }),
        ...(isAdapted && mergedLora && { updateKeys }),
      });
      if (isAdapted && lora) mapAdapter(projection, `${name}.${projection}_proj`, wrapper);
    }
    const { rank = 0, alpha } = lora?.options ?? {};
    const otherSizes = Object.entries(sizes).filter(([, size]) => !isDeepStrictEqual(size, { rank, alpha }));
    const overrides = otherSizes.length > 0 && { overrides: Object.fromEntries(otherSizes) };
    return routedExperts({
      ...options,
      name,
      activation: activations[activation],
      loadBalancingWeight,
      kernelInitializer: this.#initializer,
      ...(lora && { lora: { rank, alpha, targets: Object.keys(sizes) as ExpertsTarget[], ...overrides } }),
    });
  }

  /** `nn.Embedding`. */
  embedding(name: string, inputDim: number, outputDim: number): Layer {
    const { treatment, trainable, role } = this.#select(name, 'embedding');
    // Every model creates its token embedding first. If no weights are recorded yet, this is the token embedding.
    const isOfTokens = this.weights.length === 0;
    this.#map(name, { embeddings: 'weight' }, 'same', role);
    if (isOfTokens && this.#trainsTokenRows('embedding', treatment))
      return trainableTokensEmbedding({ ...this.#tokenRows(name, 'embedding'), inputDim, outputDim });
    const options = { name, inputDim, outputDim, embeddingsInitializer: this.#initializer };
    if (treatment !== 'adapted') return this.tf.layers.embedding({ ...options, trainable });
    const size = this.#mapAdapter(`${name}/`, name, ['lora_embedding_A', 'lora_embedding_B']);
    return loraEmbedding({ ...options, ...size });
  }

  /**
   * Adds learned position embeddings. GPT-2 and BERT store them in an `nn.Embedding` with `maxLength` rows. If
   * `maxLength` is omitted, they are a plain parameter of shape `[1, length, features]`, as in ViT.
   * @param positions the row of each token. Default: its index in its document
   */
  positionEmbedding(name: string, maxLength?: number, positions = this.#options.positions): Module {
    if (positions !== undefined && maxLength !== undefined)
      return (x) => this.add(x, applyLayers(positions, this.embedding(name, maxLength, x.shape.at(-1)!)));
    if (maxLength !== undefined) this.#map(name, { embeddings: 'weight' });
    else this.weights.push({ name: `${name}/embeddings`, keys: [name], layout: 'batched', role: 'backbone' });
    const options = { initializer: this.#initializer, trainable: this.#trainable };
    return positionEmbedding({ name, ...(maxLength !== undefined && { maxLength }), ...options });
  }

  /** ViT's `cls_token`. */
  classToken(name: string): Layer {
    this.weights.push({ name: `${name}/token`, keys: [name], layout: 'same', role: 'backbone' });
    return classToken({ name, trainable: this.#trainable });
  }

  /** `nn.Conv2d`, with the channels last. */
  conv2d(name: string, options: Parameters<Tf['layers']['conv2d']>[0]): Layer {
    this.#map(name, { kernel: 'weight' }, 'transposed');
    if (options.useBias !== false) this.#map(name, { bias: 'bias' });
    return this.tf.layers.conv2d({
      kernelInitializer: this.#initializer,
      ...options,
      name,
      trainable: this.#trainable,
    });
  }

  /** `nn.BatchNorm2d`. */
  batchNorm(name: string): Layer {
    this.#map(name, { gamma: 'weight', beta: 'bias', moving_mean: 'running_mean', moving_variance: 'running_var' });
    return this.tf.layers.batchNormalization({ name, momentum: 0.9, epsilon: 1e-5, trainable: this.#trainable });
  }

  /** `nn.LayerNorm`. */
  layerNorm(name: string, epsilon: number): Layer {
    const { trainable, role } = this.#select(name, 'other');
    this.#map(name, { gamma: 'weight', beta: 'bias' }, 'same', role);
    return this.tf.layers.layerNormalization({ name, epsilon, trainable });
  }

  /** {@link rmsNormalization}. `key` names its parameter. */
  rmsNorm(name: string, { key = 'weight', ...options }: RmsNormalizationOptions & { key?: string }): Layer {
    const { trainable, role } = this.#select(name, 'other');
    this.#map(name, { gamma: key }, 'same', role);
    return rmsNormalization({ ...options, name, trainable });
  }

  /** Multiplies by a buffer of shape `[1]`, which is not trained. */
  scalar(name: string): Layer {
    this.weights.push({ name: `${name}/factor`, keys: [name], layout: 'same', role: 'backbone' });
    return scale({ name, trainable: false });
  }

  /** Multiplies by a constant. */
  multiplyBy(factor: number): Layer {
    return this.tf.layers.rescaling({ scale: factor });
  }

  /** `ACT2FN` of transformers. */
  activation(name: Activation): Layer {
    return this.tf.layers.activation({ activation: activations[name] as never });
  }

  /** `nn.Dropout`. */
  dropout(rate: number): Layer {
    return this.tf.layers.dropout({ rate });
  }

  /** Sums tensors of one shape. */
  add(...terms: SymbolicTensor[]): SymbolicTensor {
    return applyLayers(terms, this.tf.layers.add());
  }

  /** Returns `x + layers(x)`. */
  residual(x: SymbolicTensor, ...layers: Module[]): SymbolicTensor {
    return this.add(x, applyLayers(x, ...layers));
  }

  get #trainable(): boolean {
    return this.#options.lora === undefined;
  }

  #attend(create: typeof causalAttention, inputs: SymbolicTensor[], options: CausalAttentionOptions): SymbolicTensor {
    const { positions = [], maxDocuments, attentionDropout: dropout = options.dropout ?? 0 } = this.#options;
    return applyLayers([inputs, positions].flat(), create({ ...options, maxDocuments, dropout }));
  }

  #select(module: string, kind: ModuleKind) {
    this.#options.mergedLora?.select(module, kind);
    const treatment = this.#options.lora?.select(module, kind);
    const isSaved = treatment === 'saved';
    return { treatment, trainable: this.#trainable || isSaved, role: isSaved ? 'saved' : 'backbone' } as const;
  }

  #map(
    module: string,
    keys: Readonly<Record<string, string>>,
    layout: WeightMapping['layout'] = 'same',
    role: WeightMapping['role'] = 'backbone',
  ): void {
    for (const [weight, key] of Object.entries(keys))
      this.weights.push({ name: `${module}/${weight}`, keys: [`${module}.${key}`], layout, role });
  }

  /** Whether the rows of selected tokens are trained in `table`. PEFT allows this only if the table is frozen. */
  #trainsTokenRows(table: keyof TrainableTokens, treatment: string | undefined): boolean {
    return treatment === 'frozen' && this.#options.trainableTokens[table].length > 0;
  }

  #tokenRows(module: string, table: keyof TrainableTokens) {
    const tokenIds = [...this.#options.trainableTokens[table]];
    const keys = [`${module}.token_adapter.trainable_tokens_delta`];
    const mapping = { keys, layout: 'same', role: 'adapter', adapts: `${module}.weight`, tokenIds } as const;
    this.weights.push({ name: `${module}/token_rows`, ...mapping });
    return { name: module, tokenIds, initializer: this.#initializer };
  }

  #mapAdapter(prefix: string, module: string, [a, b] = ['lora_A.weight', 'lora_B.weight']): LoraSize {
    const size = this.#options.lora!.sizeOf(module);
    const adapter = { layout: 'transposed', role: 'adapter', adapts: `${module}.weight` } as const;
    for (const [weight, key] of Object.entries({ lora_a: a, lora_b: b }))
      this.weights.push({ name: prefix + weight, keys: [`${module}.${key}`], ...adapter, ...this.#scaleOf(size) });
    return size;
  }

  #scaleOf({ rank, alpha }: LoraSize): Pick<WeightMapping, 'scale'> {
    const usual = this.#options.lora!.options;
    return alpha / rank === usual.alpha / usual.rank ? {} : { scale: alpha / rank };
  }
}
