import * as tf from '@tensorflow/tfjs-core';
import { initializers, type LayerVariable, type Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type Initializer, type LayerOptions } from './configured-layer.ts';
import { decodingCache } from './decoding-cache.ts';
import { cachedAttention, dotProductAttention } from './dot-product-attention.ts';
import { kerasMaskOf } from './keras-masks.ts';
import { type Adapter, createAdapter, type LoraOptions } from './lora.ts';
import { packedRows } from './packed-rows.ts';
import { createRmsNorm, type Normalization } from './rms-normalization.ts';
import { type Rotary, rotate } from './rotary.ts';

/** A projection that LoRA can adapt. `qkv` is the fused projection of self-attention, like GPT-2's `c_attn`. */
type LoraTarget = 'q' | 'k' | 'v' | 'qkv' | 'output';

export interface MultiHeadAttentionOptions extends LayerOptions {
  /** The number of query heads. */
  numHeads: number;
  /** A divisor of `numHeads`, for grouped-query attention. Default: `numHeads`. */
  numKeyValueHeads?: number;
  /** The size of each head. Default: the number of input features divided by `numHeads`. */
  headDim?: number;
  /** Whether position i attends only to positions 0 to i. Default: false. */
  causal?: boolean;
  /**
   * Whether a sample may hold several documents. A token then attends only to its own document. The inputs are `[x,
   * positions]`, where `positions` is int32 `[batchSize, length]` and restarts at 0 with each document. Needs `causal`.
   * Default: false.
   */
  packed?: boolean;
  /**
   * The maximum number of documents per sample, if `packed` is set. On Hopper and newer GPUs, this limit lets the
   * attention kernel skip the scores between different documents. On these GPUs, the output is NaN if a batch has more
   * than `batchSize` × `maxDocuments` documents. Default: no limit.
   */
  maxDocuments?: number | undefined;
  /** A token attends to at most this many tokens, including itself. Needs causal self-attention. Default: all. */
  slidingWindow?: number | undefined;
  /** Multiplies the attention scores. Default: 1 / √`headDim`. */
  scale?: number;
  /** Applies RMSNorm to each query and key head before the rotary embeddings, as in Qwen3. Default: none. */
  qkNorm?: { epsilon?: number; zeroCentered?: boolean } | undefined;
  /** Rotary embeddings of queries and keys, for example `{ theta: 10000 }`. Default: none. */
  rotary?: Rotary;
  /** Scales the query at position p by 1 + `beta` · log(1 + ⌊p / `period`⌋), as in Llama 4. Default: none. */
  temperature?: { beta: number; period: number } | undefined;
  /**
   * Whether to gate each head's output, as in Qwen3.5. The query projection then also outputs `headDim` gates per head.
   * The head's output is multiplied by the sigmoid of these gates. Default: false.
   */
  outputGate?: boolean;
  /**
   * Whether each query head has an attention sink, as in gpt-oss. A sink is a learned softmax logit without a value
   * vector, so a head can ignore all tokens. The weight is named `sinks`. Default: false.
   */
  useSinks?: boolean;
  /** Whether the projections have biases. Default: true. */
  useBias?: boolean;
  /** Whether the output projection has a bias. Default: `useBias`. */
  useOutputBias?: boolean;
  /** Dropout rate of the attention weights. A rate above 0 disables the fused attention kernel. Default: 0. */
  dropout?: number;
  /** Default: `tf.initializers.glorotUniform({})`. */
  kernelInitializer?: Initializer;
  /** Initializes the output projection. Default: `kernelInitializer`. */
  outputInitializer?: Initializer;
  /** Freezes the projections, and adds a LoRA adapter to each of `targets`. Default: none. */
  lora?: LoraOptions & { targets: readonly LoraTarget[] };
}

/** Maps `[…, features]` to `[rows, units]`. */
type Projection = (x: tf.Tensor) => tf.Tensor;
type QueryKeyValue = [tf.Tensor, tf.Tensor, tf.Tensor];

export class MultiHeadAttention extends ConfiguredLayer<MultiHeadAttentionOptions> {
  static readonly className = 'MultiHeadAttention';
  private headDim = 0;
  private isCrossAttention = false;
  private projectInputs!: (x: tf.Tensor, context: tf.Tensor, training: boolean) => tf.Tensor[];
  private projectOutput!: Projection;
  private sinks: LayerVariable | undefined;
  private readonly norms = new Map<'q' | 'k', Normalization>();
  private readonly adapters = new Map<LoraTarget, Adapter>();

  override build(shapes: Shape | Shape[]): void {
    const { x, context } = this.parseShapes(shapes);
    const { numHeads, numKeyValueHeads = numHeads, headDim = x[2] / numHeads, outputInitializer } = this.options;
    this.checkHeadDim(headDim, x[2]);
    this.headDim = headDim;
    this.isCrossAttention = context !== undefined;
    const outputUnits = numHeads * headDim;
    const keyUnits = numKeyValueHeads * headDim;
    const queryUnits = this.options.outputGate ? 2 * outputUnits : outputUnits;
    if (context === undefined) {
      const qkv = this.projection('qkv', x[2], queryUnits + 2 * keyUnits);
      this.projectInputs = (input, _context, training) =>
        tf.split(this.adapt('qkv', input, qkv(input), training), [queryUnits, keyUnits, keyUnits], 1);
    } else {
      const q = this.projection('q', x[2], queryUnits);
      const kv = this.projection('kv', context[2], 2 * keyUnits);
      this.projectInputs = (input, source) => [q(input), ...tf.split(kv(source), 2, 1)];
    }
    this.projectOutput = this.projection('output', outputUnits, x[2], outputInitializer);
    this.buildNorms();
    if (this.options.useSinks)
      this.sinks = this.createWeight('sinks', [numHeads], undefined, { trainable: this.options.lora === undefined });
    const keys = [(context ?? x)[2], keyUnits] as const;
    this.buildAdapters({
      q: [x[2], queryUnits],
      k: keys,
      v: keys,
      qkv: [x[2], queryUnits + 2 * keyUnits],
      output: [outputUnits, x[2]],
    });
    this.built = true;
  }

  override computeOutputShape(shapes: Shape | Shape[]): Shape {
    const { x, context } = this.parseShapes(shapes);
    if (this.built && context !== undefined && !this.isCrossAttention)
      throw new TypeError(`${this.name} was built for self-attention; create another layer for cross-attention`);
    return x;
  }

  protected forward([x, ...others]: [tf.Tensor, ...tf.Tensor[]], training: boolean): tf.Tensor {
    const { causal = false, packed = false, dropout = 0, rotary, slidingWindow = Infinity } = this.options;
    const context = others.find(({ rank }) => rank === 3) ?? x;
    const [q, k, v] = this.projectInputs(x, context, training) as QueryKeyValue;
    const heads = (rows: tf.Tensor, of: tf.Tensor) =>
      tf.reshape<tf.Rank.R4>(rows, [...(of.shape.slice(0, 2) as [number, number]), -1, this.headDim]);
    const cache = decodingCache();
    const length = cache?.maxLength ?? x.shape[1]!;
    const positions = packed ? others[0] : packedRows()?.positions;
    // Rotary embeddings depend only on relative positions, so they need not restart at each packed document.
    const positioned = (which: 'q' | 'k', tensor: tf.Tensor4D) => {
      const normalized = (this.norms.get(which)?.(tensor) ?? tensor) as tf.Tensor4D;
      return rotary && !cache ? rotate(normalized, rotary, 0, positions) : normalized;
    };
    const explicitMask = positions ? undefined : others.find(({ rank }) => rank === 2);
    const kerasMask = kerasMaskOf(context);
    if (packed && kerasMask) throw new TypeError(`${this.name}: packed attention takes no mask; remove maskZero`);
    const projected = this.adapt('q', x, q, training);
    const [queries, gates] = this.options.outputGate
      ? (tf.split(tf.reshape(projected, [-1, 2 * this.headDim]), 2, 1) as [tf.Tensor, tf.Tensor])
      : [projected];
    const call = {
      q: this.withTemperature(positioned('q', heads(queries, x)), cache?.positions ?? positions, length),
      k: positioned('k', heads(this.adapt('k', context, k, training), context)),
      v: heads(this.adapt('v', context, v, training), context),
      mask: explicitMask ? tf.notEqual(tf.cast(explicitMask, 'float32'), 0) : kerasMask,
      ...(positions && { positions, maxDocuments: this.options.maxDocuments }),
      sinks: this.sinks?.read(),
      causal,
      window: slidingWindow < length ? slidingWindow : undefined,
      scale: this.options.scale ?? this.headDim ** -0.5,
      dropout: training ? dropout : 0,
      layerName: this.name,
    };
    const attended = cache ? cachedAttention(cache, call, rotary) : dotProductAttention(call);
    const y = gates ? tf.mul(attended, tf.sigmoid(heads(gates, x))) : attended;
    return tf.reshape(this.adapt('output', y, this.projectOutput(y), training), x.shape);
  }

  private withTemperature(q: tf.Tensor4D, positions: tf.Tensor | undefined, length: number): tf.Tensor4D {
    const { beta = 0, period = Infinity } = this.options.temperature ?? {};
    if (length <= period) return q;
    const factors = tf.tensor1d(
      new Float32Array(length).map((_, at) => 1 + beta * Math.log1p(Math.floor(at / period))),
    );
    return tf.mul(
      q,
      tf.reshape(positions ? tf.gather(factors, tf.reshape(positions, [-1])) : factors, [-1, q.shape[1], 1, 1]),
    );
  }

  private buildNorms(): void {
    const { qkNorm, lora } = this.options;
    if (qkNorm === undefined) return;
    for (const which of ['q', 'k'] as const) {
      const createGamma = (initializer: Initializer) =>
        this.createWeight(`${which}_gamma`, [this.headDim], initializer, { trainable: lora === undefined });
      this.norms.set(which, createRmsNorm(qkNorm, createGamma));
    }
  }

  private buildAdapters(shapes: Record<LoraTarget, readonly [number, number]>): void {
    const { lora } = this.options;
    if (lora === undefined) return;
    if (this.isCrossAttention && lora.targets.includes('qkv'))
      throw new TypeError(`${this.name}: cross-attention has no fused projection; use the LoRA targets q, k and v`);
    for (const target of new Set(lora.targets)) {
      const adapter = createAdapter(lora, shapes[target], (name, ...rest) =>
        this.createWeight(`${target}_${name}`, ...rest),
      );
      this.adapters.set(target, adapter);
    }
  }

  private adapt(target: LoraTarget, inputs: tf.Tensor, outputs: tf.Tensor, training: boolean): tf.Tensor {
    return this.adapters.get(target)?.(inputs, outputs, training) ?? outputs;
  }

  private projection(name: string, features: number, units: number, initializer?: Initializer): Projection {
    const {
      useBias = true,
      useOutputBias = useBias,
      kernelInitializer = initializers.glorotUniform({}),
    } = this.options;
    const trainable = this.options.lora === undefined;
    const kernel = this.createWeight(`${name}_kernel`, [features, units], initializer ?? kernelInitializer, {
      trainable,
    });
    const hasBias = name === 'output' ? useOutputBias : useBias;
    const bias = hasBias ? this.createWeight(`${name}_bias`, [units], undefined, { trainable }) : undefined;
    return (x) =>
      tf.fused.matMul({ a: tf.reshape(x, [-1, features]), b: kernel.read(), ...(bias && { bias: bias.read() }) });
  }

  private parseShapes(shapes: Shape | Shape[]) {
    const [first, ...others] = (Array.isArray(shapes[0]) ? shapes : [shapes]) as [Shape, ...Shape[]];
    const x = this.sequenceShape(first);
    const context = others[0]?.length === 3 ? this.sequenceShape(others.shift() as Shape) : undefined;
    const [, keys] = context ?? x;
    if (others.length > 1 || others.some((mask) => mask.length !== 2 || mask[1] !== keys)) {
      throw new TypeError(
        `${this.name} takes x, [x, mask], [x, context] or [x, context, mask], with a mask of [batchSize, ${keys}], not ${JSON.stringify(shapes)}`,
      );
    }
    if (this.options.packed && (!this.options.causal || context !== undefined || others.length === 0))
      throw new TypeError(`${this.name}: packed attention must be causal, and takes [x, positions]`);
    if (this.options.slidingWindow !== undefined && (!this.options.causal || context !== undefined))
      throw new TypeError(`${this.name}: slidingWindow needs causal self-attention`);
    return { x, context };
  }

  private checkHeadDim(headDim: number, features: number): void {
    const { numHeads, rotary } = this.options;
    if (!Number.isInteger(headDim))
      throw new TypeError(`${this.name}: numHeads ${numHeads} does not divide ${features} features; set headDim`);
    if (rotary && headDim % 2 !== 0)
      throw new TypeError(`${this.name}: rotary embeddings need an even headDim, not ${headDim}`);
    if (rotary && 'frequencies' in rotary && rotary.frequencies.length > headDim / 2)
      throw new TypeError(
        `${this.name}: rotary takes at most ${headDim / 2} frequencies, not ${rotary.frequencies.length}`,
      );
  }
}
