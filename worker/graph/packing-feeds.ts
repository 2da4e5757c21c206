import type { LayersModel, Tensor } from '../engine/tf.ts';
import { type PackedRows, tokensAt, withPackedRows } from '../layers/packed-rows.ts';
import { classTokenTail } from './class-token-tail.ts';
import type { Feed, PackingFeed } from './graph.ts';
import type { Recording } from './recording.ts';

/** The samples of a pass. They are at least as long as the model's input. */
export interface PackedShape {
  samples: number;
  length: number;
}

/**
 * The inputs with which a pass picks some rows of its micro-batch, and packs them into fewer samples. The model, and so
 * its checkpoints and exports, is the same as without packing. See step/passes.ts.
 */
export class PackingFeeds {
  readonly list: PackingFeed[] = [];
  /** For each token of the samples, its index among the tokens of the micro-batch. */
  readonly #sources: Tensor;
  readonly #rows: PackedRows;

  constructor(recording: Recording, model: LayersModel, { samples, length }: PackedShape, rows: number) {
    const feed = (name: PackingFeed['name'], shape: number[]) => {
      const tensor = recording.feed(shape, 'int32');
      this.list.push({ part: 'packing', name, value: recording.valueOf(tensor) });
      return tensor;
    };
    this.#sources = feed('sources', [samples, length]);
    this.#rows = {
      positions: feed('positions', [samples, length]),
      firstTokens: feed('firstTokens', [rows]),
      // Every pass has a class token for each row of the micro-batch, which can be more than the tokens of the pass.
      classTokenTail: rows < samples * length ? classTokenTail(model) : new Set(),
    };
    // Only compile/rewrites/skip-padding.ts reads this input.
    feed('usedTokens', [1]);
  }

  /** Calls the model on the packed inputs. Its output has a row for each row of the micro-batch. */
  apply<T>(inputs: readonly Tensor[], model: (packed: Tensor[]) => T): T {
    return withPackedRows(this.#rows, () => model(inputs.map((input) => tokensAt(input, this.#sources))));
  }
}

/** Marks the input of an encoder from which a pass learns the length of each row. */
export function withTokenMask(feeds: readonly Feed[]): Feed[] {
  return feeds.map((feed) => (feed.name === 'attention_mask' ? { ...feed, isTokenMask: true } : feed));
}
