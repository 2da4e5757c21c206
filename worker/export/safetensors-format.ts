import { crc32 } from 'node:zlib';
import { safetensorsHeader } from '../checkpoint/format.ts';
import { chunkBytes, totalBytes } from '../checkpoint/state-buffer.ts';
import { mapInOrder, poolFor, runOnValues } from '../checkpoint/tasks/pool.ts';
import { elementsOf } from '../engine/tensor.ts';
import type { ModelFile } from '../model-files/layers-format.ts';
import { type ModelTensor, readTensor } from '../model-files/source-tensor.ts';
import { StorageError } from '../storage/storage-error.ts';

export const exportDtypes = ['float32', 'bfloat16', 'float16'] as const;
export type Dtype = (typeof exportDtypes)[number];
const storedTypes = { float32: 'F32', bfloat16: 'BF16', float16: 'F16' } as const;

export interface SafetensorsOptions {
  /** Defaults to float32. */
  dtype?: Dtype | undefined;
  /** A larger tensor gets a shard of its own. The default of 5 GB is that of huggingface_hub. */
  maxShardBytes?: number;
}

export type ExportedTensor = ModelTensor & {
  /**
   * Trained weights are rounded stochastically, and others to nearest. Most updates of a fine-tuning are smaller than
   * half the spacing of bfloat16, so rounding to nearest would restore the pretrained value and lose them.
   */
  isTrained?: boolean;
  /** Takes precedence over that of the file. */
  dtype?: Dtype;
};

function bytesOf(tensors: readonly ExportedTensor[], fileDtype: Dtype): number {
  const bytes = tensors.map(({ shape, dtype = fileDtype }) => elementsOf(shape) * (dtype === 'float32' ? 4 : 2));
  return bytes.reduce((sum, each) => sum + each, 0);
}

export const indexName = 'model.safetensors.index.json';
export const shardPattern = /^model-\d{5}-of-\d{5}\.safetensors$/;

/** One safetensors file, which is streamed tensor by tensor. */
export function safetensorsFile(
  name: string,
  tensors: readonly ExportedTensor[],
  metadata: Readonly<Record<string, string>>,
  { dtype = 'float32' }: SafetensorsOptions = {},
): ModelFile {
  // Tensors of float32 come first, so that all are aligned to the size of their elements.
  const typed = tensors
    .map((tensor) => ({ dtype, ...tensor }))
    .toSorted((a, b) => Number(b.dtype === 'float32') - Number(a.dtype === 'float32'));
  const header = safetensorsHeader(
    typed.map((tensor) => ({ ...tensor, storedType: storedTypes[tensor.dtype] })),
    metadata,
  );
  async function* content() {
    yield header;
    yield* storedValues(typed);
  }
  return { name, content, bytes: header.length + bytesOf(tensors, dtype) };
}

/** `model.safetensors` if the tensors fit one shard. Otherwise the shards of `save_pretrained`, then their index. */
export function shardedSafetensors(
  tensors: readonly ExportedTensor[],
  metadata: Readonly<Record<string, string>>,
  options: SafetensorsOptions = {},
): ModelFile[] {
  const { dtype = 'float32', maxShardBytes = 5e9 } = options;
  const shards: ExportedTensor[][] = [];
  let filledBytes = Infinity;
  for (const tensor of tensors) {
    if (filledBytes + bytesOf([tensor], dtype) > maxShardBytes) {
      shards.push([]);
      filledBytes = 0;
    }
    shards[shards.length - 1]!.push(tensor);
    filledBytes += bytesOf([tensor], dtype);
  }
  if (shards.length <= 1) return [safetensorsFile('model.safetensors', tensors, metadata, options)];
  const digits = (count: number) => String(count).padStart(5, '0');
  const nameOf = (at: number) => `model-${digits(at + 1)}-of-${digits(shards.length)}.safetensors`;
  const index = {
    metadata: { total_size: bytesOf(tensors, dtype) },
    weight_map: Object.fromEntries(shards.flatMap((shard, at) => shard.map(({ name }) => [name, nameOf(at)]))),
  };
  return [
    ...shards.map((shard, at) => safetensorsFile(nameOf(at), shard, metadata, options)),
    { name: indexName, content: [Buffer.from(`${JSON.stringify(index, null, 2)}\n`)] },
  ];
}

const partLength = chunkBytes / 4;

/** Reads, merges and rounds several parts at once, also of different tensors, while earlier ones are written. */
function storedValues(tensors: readonly (ExportedTensor & { dtype: Dtype })[]): AsyncIterable<Uint8Array> {
  const parts = tensors.flatMap((tensor) => {
    const elements = elementsOf(tensor.shape);
    const firsts = Array.from({ length: Math.ceil(elements / partLength) }, (_, at) => at * partLength);
    return firsts.map((first) => ({ tensor, first, length: Math.min(partLength, elements - first) }));
  });
  const bufferBytes = 4 * parts.reduce((most, { length }) => Math.max(most, length), 0);
  const buffers: SharedArrayBuffer[] = [];
  // Besides the parts that threads compute, one is being read and one written.
  const slots = poolFor(totalBytes(tensors)).threads + 2;
  return mapInOrder(parts, slots, async ({ tensor, first, length }, slot) => {
    const { name, dtype, isTrained } = tensor;
    const buffer = (buffers[slot] ??= new SharedArrayBuffer(bufferBytes));
    const values = new Float32Array(buffer, 0, length);
    await readTensor(tensor, values, first);
    if (dtype === 'float32') return new Uint8Array(buffer, 0, 4 * length);
    const seed = isTrained ? crc32(name) + first : undefined;
    const hasOverflowed = await runOnValues({ kind: 'roundToHalves', dtype, seed }, values);
    if (hasOverflowed)
      throw new StorageError('unusable', `${name} has values that are too large for float16; add --dtype bfloat16`);
    return new Uint8Array(buffer, 0, 2 * length);
  });
}
