import { type Tensor, tf } from '../engine/tf.ts';
import type { DecodingCache } from '../layers/decoding-cache.ts';
import type { LayerTree } from '../layers/layer-tree.ts';
import type { Feed, Graph, ValueId } from './graph.ts';
import type { Recording } from './recording.ts';

export interface DecodingShape {
  batchSize: number;
  /** The number of tokens per sequence that one forward pass processes. */
  chunkLength: number;
  /** The maximum length of a sequence. The model is built for this length. */
  maxLength: number;
}

/** A tensor of the decoding (KV) cache. The graph takes the tensor as an input, and outputs an update for it. */
export interface CacheEntry {
  /** A `past` entry is `[batchSize, tokens, …]`, and updates are appended to it. A `state` entry is overwritten. */
  kind: 'past' | 'state';
  shape: readonly number[];
  /** The index of the graph output that updates this entry. */
  output: number;
}

/**
 * One forward pass of greedy decoding. The inputs are the tokens, their positions, a mask that is 0 for padding, and
 * the cache. The first output is the most likely next token at each position. The tokens, the positions, the mask and
 * the first output have the shape `[batchSize, chunkLength]`.
 */
export interface DecodingGraph {
  graph: Graph;
  cache: readonly CacheEntry[];
}

/** Layers that support cached decoding: they process each token independently, or use the {@link DecodingCache}. */
const cachingLayers = new Set([
  ...'InputLayer Dense Activation Add Multiply Dropout Rescaling RmsNormalization Scale SwiGlu RoutedExperts'.split(
    ' ',
  ),
  ...'LoraDense LoraEmbedding TiedOutputHead TrainableTokensEmbedding TrainableTokensHead Split'.split(' '),
  ...'PositionEmbedding CausalAttention LatentAttention GatedDeltaRule Mamba2'.split(' '),
]);

/** Whether decoding with a KV cache gives the same logits as a full forward pass. False if a layer is user-defined. */
export function supportsCache({ model, members }: LayerTree): boolean {
  const [input, ...others] = model.inputs;
  if (others.length > 0 || input?.shape.length !== 2 || model.outputs.length > 1) return false;
  return members.every(({ layer }) => {
    const { causal, maskZero, targetShape, axis, cropping } = layer.getConfig();
    switch (layer.getClassName()) {
      case 'MultiHeadAttention':
        return causal === true && layer.inboundNodes.every(({ inputTensors }) => inputTensors.length === 1);
      case 'Embedding':
        return !maskZero;
      case 'Reshape':
        return (targetShape as number[])[0] === input.shape[1];
      case 'Cropping2D':
        return String((cropping as number[][])[0]) === '0,0';
      case 'Concatenate':
      case 'LayerNormalization':
        return [axis].flat().every((each) => each === -1 || Number(each) > 1);
      default:
        return cachingLayers.has(layer.getClassName());
    }
  });
}

/**
 * Changes a model's Reshape and Embedding layers to accept `chunkLength` tokens at a time. The model must first be
 * built for the full sequence length, because the rotary frequencies of LongRoPE depend on that length.
 */
export function resizeToChunks({ members }: LayerTree, chunkLength: number): void {
  for (const { layer } of members.filter((each) => each.layer.getClassName() === 'Reshape'))
    Object.assign(layer, { targetShape: (layer.getConfig()['targetShape'] as number[]).with(0, chunkLength) });
  for (const { layer } of members.filter((each) => each.layer.getClassName() === 'Embedding'))
    Object.assign(layer, { inputLength: undefined });
}

/** Records how layers use the decoding cache during tracing. Reads become graph inputs, and updates become outputs. */
export class CacheRecorder implements DecodingCache {
  readonly maxLength: number;
  readonly tokens: Tensor;
  readonly positions: Tensor;
  readonly isToken: Tensor;
  readonly feeds: Feed[] = [];
  /** The graph outputs that update the cache. They come after output 0, which holds the predicted tokens. */
  readonly outputs: ValueId[] = [];
  readonly entries: CacheEntry[] = [];
  readonly #recording: Recording;
  /** Maps attention keys or values to the graph input for their cache. Layers that share keys also share that input. */
  readonly #pastOf = new Map<string, ValueId>();

  constructor(
    recording: Recording,
    { batchSize, chunkLength, maxLength }: DecodingShape,
    tokenType: 'int32' | 'float32',
  ) {
    this.#recording = recording;
    this.maxLength = maxLength;
    this.tokens = this.#feed('x', [batchSize, chunkLength], tokenType);
    this.positions = this.#feed('positions', [batchSize, chunkLength], 'int32');
    this.isToken = this.#feed('isToken', [batchSize, chunkLength], 'float32');
  }

  withPast(x: Tensor, count: number): Tensor {
    if (count === 0) return x;
    const key = `${this.#recording.valueOf(x)} ${count}`;
    if (!this.#pastOf.has(key)) {
      const past = this.#feed('cache', x.shape.with(1, count), 'float32');
      this.#addEntry('past', past.shape, x);
      this.#pastOf.set(key, this.#recording.valueOf(past));
    }
    return tf.concat([this.#recording.tensorOf(this.#pastOf.get(key)!), x], 1);
  }

  recur(shape: number[], update: (state: Tensor) => Tensor): void {
    this.#addEntry('state', shape, update(this.#feed('cache', shape, 'float32')));
  }

  #feed(name: string, shape: number[], dtype: 'int32' | 'float32'): Tensor {
    const tensor = this.#recording.feed(shape, dtype);
    this.feeds.push({ part: 'x', name, value: this.#recording.valueOf(tensor) });
    return tensor;
  }

  #addEntry(kind: CacheEntry['kind'], shape: readonly number[], result: Tensor): void {
    const value = this.#recording.valueOf(result);
    if (!this.outputs.includes(value)) this.outputs.push(value);
    this.entries.push({ kind, shape, output: 1 + this.outputs.indexOf(value) });
  }
}
