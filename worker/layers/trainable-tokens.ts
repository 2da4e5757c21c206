import * as tf from '@tensorflow/tfjs-core';
import { initializers, type LayerVariable, type Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type Initializer, type LayerOptions } from './configured-layer.ts';

/*
 * These layers train only the embedding rows of selected tokens, like PEFT's `trainable_token_indices`. The embedding
 * table stays frozen. The selected rows come from a trained weight `token_rows` of shape `[tokens, features]`.
 */

interface TrainableTokensOptions extends LayerOptions {
  /** The tokens whose rows are trained. */
  tokenIds: number[];
  /** Default: zeros. */
  initializer?: Initializer;
}

/** Returns an `[ids.size, tokenIds.length]` matrix whose entry (i, j) is 1 if `ids[i]` equals `tokenIds[j]`, else 0. */
function selection(ids: tf.Tensor, tokenIds: readonly number[]): tf.Tensor {
  const tokens = tf.tensor2d([...tokenIds], [1, tokenIds.length], 'int32');
  return tf.cast(tf.equal(tf.reshape(ids, [-1, 1]), tokens), 'float32');
}

/**
 * Computes the logits `[positions, vocabSize]` of `x` `[positions, features]`, as if `rows` replaced the tokens' rows
 * of the frozen `table`. As in LoRA, the difference is added to the frozen logits. Masking the frozen logits instead
 * would take further copies of the logits and of their gradient.
 * @param vocabAxis the axis of `table` that has one entry per token
 */
export function logitsWithTokenRows(
  x: tf.Tensor,
  { table, vocabAxis }: { table: tf.Tensor; vocabAxis: 0 | 1 },
  rows: tf.Tensor,
  tokenIds: readonly number[],
): tf.Tensor {
  const gathered = tf.gather(table, tf.tensor1d([...tokenIds], 'int32'), vocabAxis);
  const frozenRows = vocabAxis === 0 ? gathered : tf.transpose(gathered);
  const changes = tf.matMul(x, tf.sub(rows, frozenRows), false, true);
  const isToken = selection(tf.range(0, table.shape[vocabAxis]!, 1, 'int32'), tokenIds);
  return tf.add(tf.matMul(x, table, false, vocabAxis === 0), tf.matMul(changes, isToken, false, true));
}

export type TrainableTokensEmbeddingOptions = TrainableTokensOptions & Record<'inputDim' | 'outputDim', number>;
export type TrainableTokensHeadOptions = TrainableTokensOptions & { vocabSize: number };

export class TrainableTokensEmbedding extends ConfiguredLayer<TrainableTokensEmbeddingOptions> {
  static readonly className = 'TrainableTokensEmbedding';
  private table!: LayerVariable;
  rows!: LayerVariable;

  get tokenIds(): readonly number[] {
    return this.options.tokenIds;
  }

  override build(): void {
    const { inputDim, outputDim, tokenIds, initializer = initializers.zeros() } = this.options;
    this.table = this.createWeight('embeddings', [inputDim, outputDim], initializer, { trainable: false });
    this.rows = this.createWeight('token_rows', [tokenIds.length, outputDim], initializer);
    this.built = true;
  }

  override computeOutputShape(shape: Shape | Shape[]): Shape {
    return [...(shape as Shape), this.options.outputDim];
  }

  protected forward([x]: [tf.Tensor]): tf.Tensor {
    const ids = tf.reshape(x.dtype === 'int32' ? x : tf.cast(x, 'int32'), [-1]);
    const isToken = selection(ids, this.tokenIds);
    const frozen = tf.mul(tf.gather(this.table.read(), ids), tf.sub(1, tf.sum(isToken, 1, true)));
    return tf.reshape(tf.add(frozen, tf.matMul(isToken, this.rows.read())), [...x.shape, -1]);
  }
}

/** An output head that is not tied to the embedding. */
export class TrainableTokensHead extends ConfiguredLayer<TrainableTokensHeadOptions> {
  static readonly className = 'TrainableTokensHead';
  private kernel!: LayerVariable;
  private rows!: LayerVariable;

  override build(shape: Shape | Shape[]): void {
    const { vocabSize, tokenIds, initializer = initializers.zeros() } = this.options;
    const [, , features] = this.sequenceShape(shape);
    this.kernel = this.createWeight('kernel', [features, vocabSize], initializer, { trainable: false });
    this.rows = this.createWeight('token_rows', [tokenIds.length, features], initializer);
    this.built = true;
  }

  override computeOutputShape(shape: Shape | Shape[]): Shape {
    return [...(shape as Shape).slice(0, -1), this.options.vocabSize];
  }

  protected forward([x]: [tf.Tensor]): tf.Tensor {
    const flat = tf.reshape(x, [-1, x.shape.at(-1)!]);
    const logits = logitsWithTokenRows(
      flat,
      { table: this.kernel.read(), vocabAxis: 1 },
      this.rows.read(),
      this.options.tokenIds,
    );
    return tf.reshape(logits, [...x.shape.slice(0, -1), -1]);
  }
}
