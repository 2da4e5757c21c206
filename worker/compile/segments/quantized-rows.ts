import { rowElements } from '../../communication/schedule/sharding.ts';
import { type QuantizedBits, quantizedWords } from '../../engine/block-quantization.ts';
import type { LocalId } from './segment-builder.ts';
import type { ShardCopies } from './sharded-buffer.ts';

interface Field {
  /** The number of values in one shard of the tensor, before encoding. */
  elements: number;
  /**
   * Whether the tensor is quantized. False for 1-D tensors and for weights that have a TensorFlow.js weight constraint.
   * Such tensors are sent in float32.
   */
  isQuantized: boolean;
}

interface PlacedField extends Field {
  firstWord: number;
  words: number;
}

/**
 * The layout of the data that ranks exchange with `communication.quantization`. Each `Member` stands for one tensor. A
 * row holds one shard of every tensor, in the format of engine/block-quantization.ts. Each shard is encoded separately,
 * so no quantization block spans two tensors.
 */
export class QuantizedRows<Member> {
  /** The length of a row, in 32-bit words. */
  readonly words: number;
  readonly #bits: QuantizedBits;
  readonly #fields = new Map<Member, PlacedField>();

  constructor(fields: readonly (Field & { member: Member })[], bits: QuantizedBits) {
    let firstWord = 0;
    for (const { member, elements, isQuantized } of fields) {
      const words = isQuantized ? quantizedWords(elements, bits) : elements;
      this.#fields.set(member, { elements, isQuantized, firstWord, words });
      firstWord += words;
    }
    this.words = rowElements(firstWord);
    this.#bits = bits;
  }

  /**
   * Encodes the shards of all tensors.
   * @param valuesOf returns all shards of one tensor, with shape [rows, elements]
   * @returns `encoded`, which has shape [rows, words], and `roundingSums`. For each quantized tensor, `roundingSums`
   *   holds the squared quantization error and the tensor's squared norm.
   */
  encode(
    copies: ShardCopies,
    rows: number,
    valuesOf: (member: Member) => LocalId,
  ): { encoded: LocalId; roundingSums: LocalId[] } {
    const roundingSums: LocalId[] = [];
    const parts = [...this.#fields].map(([member, { isQuantized, words }]) => {
      const x = valuesOf(member);
      if (!isQuantized) return x;
      const call = { kernel: 'QuantizeBlocks', inputs: { x }, attrs: { bits: this.#bits } };
      const [encoded, sums] = copies.callAll(call, [
        { shape: [rows, words], type: 'f32' },
        { shape: [2], type: 'f32' },
      ]);
      roundingSums.push(sums!);
      return encoded!;
    });
    return { encoded: copies.sideBySide(parts, rows, this.words, 'f32'), roundingSums };
  }

  /** Decodes one tensor's shards from `encoded`, which has shape [rows, words]. The result is [rows, elements]. */
  decode(copies: ShardCopies, encoded: LocalId, member: Member): LocalId {
    const { elements, isQuantized, firstWord, words } = this.#fields.get(member)!;
    const x = copies.columns(encoded, firstWord, words);
    if (!isQuantized) return x;
    const rows = copies.typeOf(x).shape[0]!;
    return copies.call(
      'DequantizeBlocks',
      { x },
      { shape: [rows, elements], type: 'f32' },
      { bits: this.#bits, elements },
    );
  }
}
