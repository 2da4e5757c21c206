import { z } from 'zod';
import type { LayersModel, Tf } from '../../../engine/tf.ts';
import {
  classToken,
  loraDense,
  multiHeadAttention,
  positionEmbedding,
  rmsNormalization,
  tiedOutputHead,
} from '../../../program/layers.ts';
import type { WeightMapping } from '../../../program/pretrained.ts';
import type { LoraTargets } from './lora-targets.ts';

export type Node = ReturnType<Tf['input']>;
export type Layer = LayersModel['layers'][number];

const activations = {
  gelu: 'gelu',
  gelu_new: 'gelu_new',
  gelu_pytorch_tanh: 'gelu_new',
  relu: 'relu',
  silu: 'swish',
  swish: 'swish',
  tanh: 'tanh',
} as const;
type Activation = keyof typeof activations;
export const activation = z.enum(Object.keys(activations) as Activation[]);

interface LinearOptions {
  useBias?: boolean;
  /** GPT-2's `Conv1D` stores its weight as `[inputs, outputs]`. */
  isConv1D?: boolean;
}

type AttentionOptions = Parameters<typeof multiHeadAttention>[0] &
  LinearOptions & {
    headDim: number;
    dropout: number;
    /** The submodule of each projection. */
    projections: Record<'q' | 'k' | 'v' | 'output', string> | Record<'qkv' | 'output', string>;
  };

interface ModuleOptions {
  initializerRange: number;
  lora: LoraTargets | undefined;
  /** Overrides config.json. */
  attentionDropout: number | undefined;
  /** The input `position_ids` of a packed model. */
  positions: Node | undefined;
}

/** A layer, or a function that also gives one other inputs. */
type Module = Layer | ((x: Node) => Node);

/** Applies layers in order, like `nn.Sequential`. */
export function sequential(input: Node | Node[], ...layers: Module[]): Node {
  const apply = (x: Node | Node[], layer: Module) => (typeof layer === 'function' ? layer(x as Node) : layer.apply(x));
  return layers.reduce((x, layer) => apply(x, layer) as Node, input) as Node;
}

/**
 * The counterparts of `torch.nn` modules. Each method creates a public layer with the name of the PyTorch module, and
 * records the state dict keys of its weights. With LoRA, it also freezes the layer or adds an adapter.
 */
export class Modules {
  readonly tf: Tf;
  readonly weights: WeightMapping[] = [];
  readonly #options: ModuleOptions;
  readonly #trainable: boolean;
  readonly #initializer: ReturnType<Tf['initializers']['zeros']>;

  constructor(tf: Tf, options: ModuleOptions) {
    this.tf = tf;
    this.#options = options;
    this.#trainable = options.lora === undefined;
    this.#initializer = tf.initializers.randomNormal({ stddev: options.initializerRange });
  }

  linear(name: string, units: number, { useBias = true, isConv1D = false }: LinearOptions = {}): Layer {
    this.#map(name, { kernel: 'weight' }, isConv1D ? 'same' : 'transposed');
    if (useBias) this.#map(name, { bias: 'bias' });
    const dense = { name, units, useBias, kernelInitializer: this.#initializer };
    const { lora } = this.#options;
    if (!lora?.select(name)) return this.tf.layers.dense({ ...dense, trainable: this.#trainable });
    this.#mapAdapter(`${name}/`, name);
    return loraDense({ ...dense, ...lora.options });
  }

  /** A linear layer of a classifier. It is trained in full even with LoRA. */
  head(name: string, units: number): Layer {
    this.#map(name, { kernel: 'weight' }, 'transposed', 'head');
    this.#map(name, { bias: 'bias' }, 'same', 'head');
    return this.tf.layers.dense({ name, units, kernelInitializer: this.#initializer });
  }

  tiedHead(name: string, embedding: Layer, { useBias = false } = {}): Layer {
    if (useBias) this.#map(name, { bias: 'bias' });
    return tiedOutputHead({ name, embedding, useBias, trainable: this.#trainable });
  }

  attention(name: string, { projections, isConv1D = false, ...options }: AttentionOptions): Module {
    const { numHeads, numKeyValueHeads = numHeads, headDim, useBias = true } = options;
    const { lora, positions, attentionDropout: dropout = options.dropout } = this.#options;
    const inputs = 'qkv' in projections ? [projections.qkv] : [projections.q, projections.k, projections.v];
    const units = [numHeads, numKeyValueHeads, numKeyValueHeads].map((heads) => heads * headDim);
    const map = (weight: string, key: string, layout: WeightMapping['layout']) => {
      const keys = inputs.map((module) => `${name}.${module}.${key}`);
      const parts = keys.length > 1 && { units };
      this.weights.push({ name: `${name}/qkv_${weight}`, keys, ...parts, layout, role: 'backbone' });
      this.#map(name, { [`output_${weight}`]: `${projections.output}.${key}` }, layout);
    };
    map('kernel', 'weight', isConv1D ? 'same' : 'transposed');
    if (useBias) map('bias', 'bias', 'same');

    const adapted = Object.entries(projections).filter(([, module]) => lora?.select(`${name}.${module}`));
    for (const [projection, module] of adapted) this.#mapAdapter(`${name}/${projection}_`, `${name}.${module}`);
    const targets = adapted.map(([projection]) => projection as keyof typeof projections);
    const adapters = lora && { lora: { ...lora.options, targets } };
    const settings = { ...options, ...adapters, name, dropout, kernelInitializer: this.#initializer };
    if (positions === undefined) return multiHeadAttention(settings);
    return (x) => sequential([x, positions], multiHeadAttention({ ...settings, packed: true }));
  }

  embedding(name: string, inputDim: number, outputDim: number): Layer {
    this.#map(name, { embeddings: 'weight' });
    const options = { embeddingsInitializer: this.#initializer, trainable: this.#trainable };
    return this.tf.layers.embedding({ name, inputDim, outputDim, ...options });
  }

  /**
   * GPT-2 and BERT store their positions in an `nn.Embedding` with `maxLength` rows. ViT stores them in a plain
   * parameter of shape `[1, length, features]`, which is assumed if `maxLength` is omitted.
   */
  positionEmbedding(name: string, maxLength?: number): Module {
    const { positions } = this.#options;
    if (positions !== undefined && maxLength !== undefined)
      return (x) => this.add(x, sequential(positions, this.embedding(name, maxLength, x.shape.at(-1)!)));
    if (maxLength !== undefined) this.#map(name, { embeddings: 'weight' });
    else this.weights.push({ name: `${name}/embeddings`, keys: [name], layout: 'batched', role: 'backbone' });
    const options = { initializer: this.#initializer, trainable: this.#trainable };
    return positionEmbedding({ name, ...(maxLength !== undefined && { maxLength }), ...options });
  }

  classToken(name: string): Layer {
    this.weights.push({ name: `${name}/token`, keys: [name], layout: 'same', role: 'backbone' });
    return classToken({ name, trainable: this.#trainable });
  }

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

  batchNorm(name: string): Layer {
    this.#map(name, { gamma: 'weight', beta: 'bias', moving_mean: 'running_mean', moving_variance: 'running_var' });
    return this.tf.layers.batchNormalization({ name, momentum: 0.9, epsilon: 1e-5, trainable: this.#trainable });
  }

  layerNorm(name: string, epsilon: number): Layer {
    this.#map(name, { gamma: 'weight', beta: 'bias' });
    return this.tf.layers.layerNormalization({ name, epsilon, trainable: this.#trainable });
  }

  rmsNorm(name: string, epsilon: number): Layer {
    this.#map(name, { gamma: 'weight' });
    return rmsNormalization({ name, epsilon, trainable: this.#trainable });
  }

  activation(name: Activation): Layer {
    return this.tf.layers.activation({ activation: activations[name] });
  }

  dropout(rate: number): Layer {
    return this.tf.layers.dropout({ rate });
  }

  add(...terms: Node[]): Node {
    return sequential(terms, this.tf.layers.add());
  }

  /** Returns `x + layers(x)`. */
  residual(x: Node, ...layers: Module[]): Node {
    return this.add(x, sequential(x, ...layers));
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

  #mapAdapter(prefix: string, module: string): void {
    for (const [weight, key] of Object.entries({ lora_a: 'lora_A.weight', lora_b: 'lora_B.weight' }))
      this.weights.push({ name: prefix + weight, keys: [`${module}.${key}`], layout: 'transposed', role: 'adapter' });
  }
}
