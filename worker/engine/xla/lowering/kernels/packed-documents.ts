import type { Tensor } from '../stablehlo/builder.ts';
import {
  add,
  compare,
  gather,
  mul,
  or,
  reshape,
  scan,
  sizeOf,
  sliceAxis,
  stack,
  sub,
  sum,
  transpose,
} from '../stablehlo/ops.ts';
import { convert } from '../stablehlo/types.ts';

/**
 * Describes the packed documents of a batch [B, T] in cuDNN's ragged layout. M is the maximum number of documents per
 * sample. cuDNN sees B · M sequences of at most T tokens: all documents in order, followed by empty sequences.
 */
export class PackedDocuments {
  /** M, the maximum number of documents per sample. It is at least 2, because XLA treats 1 as not packed. */
  readonly perSample: number;
  readonly #count: number;
  /** The index of each token's document, [B, T]. */
  readonly #documentOf: Tensor;
  /** The flat index of each document's first token, [B · (M + 1)]. Empty documents have the index B · T. */
  readonly #starts: Tensor;

  /** @param positions each token's position in its document, [B, T] */
  constructor(positions: Tensor, maxDocuments: number) {
    const { builder, shape } = positions;
    const [batchSize, length] = shape as [number, number];
    this.perSample = Math.max(2, maxDocuments);
    this.#count = batchSize * this.perSample;
    const isStart = or(compare(positions, '==', 0), compare(builder.iota(shape, 1), '==', 0));
    const documentOf = sub(scan('sum', reshape(convert(isStart, 'i32'), [batchSize * length]), 0), 1);
    this.#documentOf = reshape(documentOf, shape);
    this.#starts = sum(compare(documentOf, '<', builder.iota([this.#count + batchSize, 1], 0)), [1]);
  }

  /** Returns a scalar that is true if the batch has more than B · M documents. cuDNN would skip the extra documents. */
  overflows(): Tensor {
    const tokens = sizeOf(this.#documentOf, 0) * sizeOf(this.#documentOf, 1);
    return reshape(compare(sliceAxis(this.#starts, 0, this.#count, 1), '<', tokens), []);
  }

  /** The length of each document, [B, M]. */
  lengths(): Tensor {
    const [starts, ends] = [0, 1].map((first) => sliceAxis(this.#starts, 0, first, this.#count));
    return reshape(sub(ends!, starts!), [sizeOf(this.#documentOf, 0), this.perSample]);
  }

  /** Returns the element offset of each document in `x`, with shape [B, M + 1]. `x` has the shape [B, T, H, D]. */
  offsetsIn(x: Tensor): Tensor {
    return reshape(mul(this.#starts, sizeOf(x, 2) * sizeOf(x, 3)), [sizeOf(x, 0), this.perSample + 1]);
  }

  /** Converts softmax statistics from the per-document layout [B · M, H, T] to the per-sample layout [B, H, T]. */
  toSamples(statistics: Tensor): Tensor {
    const { builder, shape } = this.#documentOf;
    const tokens = reshape(builder.iota([shape[0]! * shape[1]!], 0), shape);
    const positions = sub(tokens, gather(this.#starts, [this.#documentOf]));
    return transpose(gather(statistics, [this.#documentOf, positions], [0, 2]), [0, 2, 1]);
  }

  /** The inverse of {@link toSamples}. cuDNN ignores the values after a document's end. */
  toDocuments(statistics: Tensor): Tensor {
    const [batchSize, heads, length] = statistics.shape as [number, number, number];
    const byHead = reshape(transpose(statistics, [1, 0, 2]), [heads, batchSize * length]);
    const starts = stack([sliceAxis(this.#starts, 0, 0, this.#count)], 1);
    const tokens = add(starts, statistics.builder.iota([length], 0));
    return transpose(gather(byHead, [tokens], [1]), [1, 0, 2]);
  }
}
