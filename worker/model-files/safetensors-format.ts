import { safetensorsHeader } from '../checkpoint/format.ts';
import { byteChunks, chunkBytes } from '../checkpoint/state-buffer.ts';
import { elementsOf } from '../engine/tensor.ts';
import { toBfloat16 } from '../engine/xla/bfloat16.ts';
import type { ModelFile } from './layers-format.ts';
import { type ModelTensor, valuesOf } from './source-tensor.ts';

export interface SafetensorsOptions {
  /** Defaults to float32. bfloat16 rounds to nearest, ties to even. */
  dtype?: 'float32' | 'bfloat16' | undefined;
  /** A larger tensor gets a shard of its own. The default of 5 GB is that of huggingface_hub. */
  maxShardBytes?: number;
}

export const indexName = 'model.safetensors.index.json';
export const shardPattern = /^model-\d{5}-of-\d{5}\.safetensors$/;

/** One safetensors file, which is streamed tensor by tensor. */
export function safetensorsFile(
  name: string,
  tensors: readonly ModelTensor[],
  metadata: Readonly<Record<string, string>>,
  { dtype = 'float32' }: SafetensorsOptions = {},
): ModelFile {
  async function* content() {
    yield safetensorsHeader(tensors, metadata, dtype === 'bfloat16' ? 'BF16' : 'F32');
    for (const tensor of tensors)
      for await (const values of valuesOf(tensor)) yield* dtype === 'bfloat16' ? rounded(values) : byteChunks(values);
  }
  return { name, content };
}

/** `model.safetensors` if the tensors fit one shard. Otherwise the shards of `save_pretrained`, then their index. */
export function shardedSafetensors(
  tensors: readonly ModelTensor[],
  metadata: Readonly<Record<string, string>>,
  options: SafetensorsOptions = {},
): ModelFile[] {
  const { dtype, maxShardBytes = 5e9 } = options;
  const bytesOf = (some: readonly ModelTensor[]) =>
    some.reduce((sum, { shape }) => sum + elementsOf(shape) * (dtype === 'bfloat16' ? 2 : 4), 0);
  const shards: ModelTensor[][] = [];
  let filledBytes = Infinity;
  for (const tensor of tensors) {
    if (filledBytes + bytesOf([tensor]) > maxShardBytes) {
      shards.push([]);
      filledBytes = 0;
    }
    shards[shards.length - 1]!.push(tensor);
    filledBytes += bytesOf([tensor]);
  }
  if (shards.length <= 1) return [safetensorsFile('model.safetensors', tensors, metadata, options)];
  const digits = (count: number) => String(count).padStart(5, '0');
  const nameOf = (at: number) => `model-${digits(at + 1)}-of-${digits(shards.length)}.safetensors`;
  const index = {
    metadata: { total_size: bytesOf(tensors) },
    weight_map: Object.fromEntries(shards.flatMap((shard, at) => shard.map(({ name }) => [name, nameOf(at)]))),
  };
  return [
    ...shards.map((shard, at) => safetensorsFile(nameOf(at), shard, metadata, options)),
    { name: indexName, content: [Buffer.from(`${JSON.stringify(index, null, 2)}\n`)] },
  ];
}

function* rounded(values: Float32Array): Iterable<Uint8Array> {
  for (let first = 0; first < values.length; first += chunkBytes / 4)
    yield new Uint8Array(toBfloat16(values.subarray(first, first + chunkBytes / 4)).buffer);
}
