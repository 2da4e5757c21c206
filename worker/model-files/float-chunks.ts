import type { ReadableFile } from '../checkpoint/file.ts';
import type { ElementRange } from '../checkpoint/shards.ts';
import { chunkBytes } from '../checkpoint/state-buffer.ts';
import { fromBfloat16 } from '../engine/xla/bfloat16.ts';

const storedArrays = {
  F32: Float32Array,
  F64: Float64Array,
  F16: Float16Array,
  BF16: Uint16Array,
  U8: Uint8Array,
  U16: Uint16Array,
};

/** The safetensors name of an element type. */
export type StoredType = keyof typeof storedArrays;

export interface StoredValues {
  type: StoredType;
  /** In bytes. */
  offset: number;
  elements: number;
  /** A stored integer q stands for q × scale + min. */
  quantization?: { scale: number; min: number } | undefined;
}

export function storedBytes({ type, elements }: StoredValues): number {
  return elements * storedArrays[type].BYTES_PER_ELEMENT;
}

/** 256 KiB, which stay in the cache between their conversion and their use. */
const floatsPerChunk = 2 ** 16;

/** Reads values and converts them to float32. All chunks share one buffer. Throws if the file ends early. */
export async function* floatChunks(
  file: ReadableFile,
  values: StoredValues,
  range?: ElementRange,
): AsyncGenerator<Float32Array> {
  const { type, quantization } = values;
  const { first = 0, end = values.elements } = range ?? {};
  const [offset, elements] = [values.offset + storedBytes({ ...values, elements: first }), end - first];
  const stored = new storedArrays[type](Math.min(elements, chunkBytes / 4));
  const floats = new Float32Array(Math.min(elements, floatsPerChunk));
  for (let at = 0; at < elements; at += stored.length) {
    const length = Math.min(stored.length, elements - at);
    const bytes = new Uint8Array(stored.buffer, 0, length * stored.BYTES_PER_ELEMENT);
    if ((await file.read(offset + at * stored.BYTES_PER_ELEMENT, bytes)) < bytes.length)
      throw new Error('it is truncated');
    for (let from = 0; from < length; from += floats.length) {
      const part = stored.subarray(from, Math.min(length, from + floats.length));
      if (type === 'BF16') fromBfloat16(part as Uint16Array, floats);
      else floats.set(part);
      if (quantization !== undefined) dequantize(floats, quantization.scale, quantization.min);
      yield floats.subarray(0, part.length);
    }
  }
}

function dequantize(values: Float32Array, scale: number, min: number): void {
  for (let i = 0; i < values.length; i++) values[i] = (values[i] as number) * scale + min;
}
