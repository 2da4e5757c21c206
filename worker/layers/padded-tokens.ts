import * as tf from '@tensorflow/tfjs-core';
import type { Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type LayerOptions } from './configured-layer.ts';
import { packedRows, rowStartsOf, tokensAt } from './packed-rows.ts';

/* These layers recognize padding by its token id. They count in int32, because bfloat16 is exact only up to 256. */

export interface PaddedTokensOptions extends LayerOptions {
  /** The id of the tokens that are padding. */
  padTokenId: number;
}

const asInteger = (condition: tf.Tensor) => tf.cast(condition, 'int32');
const integer = (value: number) => tf.scalar(value, 'int32');

export class UnpaddedPositions extends ConfiguredLayer<PaddedTokensOptions> {
  static readonly className = 'UnpaddedPositions';

  protected forward([ids]: [tf.Tensor]): tf.Tensor {
    const padId = integer(this.options.padTokenId);
    const isToken = asInteger(tf.notEqual(ids, padId));
    const inSample = tf.cumsum(isToken, 1);
    const packed = packedRows();
    const beforeRow = packed && tokensAt(tf.sub(inSample, isToken), rowStartsOf(packed.positions));
    return tf.add(tf.mul(beforeRow ? tf.sub(inSample, beforeRow) : inSample, isToken), padId);
  }
}

export interface LastTokenPoolingOptions extends PaddedTokensOptions {
  /** Set if the sequences are packed, and the position ids are the third input. Default: one text per sample. */
  maxDocuments?: number | undefined;
}

export class LastTokenPooling extends ConfiguredLayer<LastTokenPoolingOptions> {
  static readonly className = 'LastTokenPooling';

  override computeOutputShape(shapes: Shape | Shape[]): Shape {
    const [batchSize, , features] = this.sequenceShape(shapes[0] as Shape);
    const { maxDocuments } = this.options;
    return maxDocuments === undefined ? [batchSize, features] : [batchSize, maxDocuments, features];
  }

  /** Masks the rows of the output for which a sequence has no document. */
  override computeMask(inputs: tf.Tensor | tf.Tensor[]): tf.Tensor {
    const [, , positions] = [inputs].flat();
    if (positions === undefined) return null as never;
    return tf.tidy(() => tf.lessEqual(this.#documentNumbers(), tf.sum(asInteger(isStart(positions)), 1, true)));
  }

  protected forward([x, ids, positions]: [tf.Tensor, ...tf.Tensor[]]): tf.Tensor {
    const [batchSize, length, features] = x.shape as [number, number, number];
    const tokenNumbers = tf.range(1, length + 1, 1, 'int32');
    const isFirst = positions === undefined ? tf.equal(tokenNumbers, integer(1)) : isStart(positions);
    // As in transformers, a document of only padding is represented by its first token.
    const isCandidate = tf.logicalOr(tf.notEqual(ids!, integer(this.options.padTokenId)), isFirst);
    let candidates = tf.expandDims(tf.mul(asInteger(isCandidate), tokenNumbers), 1);
    if (positions !== undefined) {
      const documentOfToken = tf.expandDims(tf.cumsum(asInteger(isFirst), 1), 1);
      const isInDocument = tf.equal(documentOfToken, tf.expandDims(this.#documentNumbers(), 1));
      candidates = tf.mul(candidates, asInteger(isInDocument));
    }
    const isLast = tf.equal(tf.max(candidates, 2, true), tokenNumbers);
    const pooled = tf.matMul(tf.cast(isLast, 'float32'), x);
    return positions === undefined ? tf.reshape(pooled, [batchSize, features]) : pooled;
  }

  #documentNumbers(): tf.Tensor {
    return tf.range(1, this.options.maxDocuments! + 1, 1, 'int32');
  }
}

const isStart = (positions: tf.Tensor) => tf.equal(positions, integer(0));
