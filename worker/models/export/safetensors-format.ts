import { crc32 } from 'node:zlib';
import { safetensorsHeader } from '../../checkpoint/format.ts';
import type { ElementRange } from '../../checkpoint/shards.ts';
import { chunkBytes, floatsIn, totalBytes } from '../../checkpoint/state-buffer.ts';
import { borrowShared, mapInOrder, poolFor, runOnValues } from '../../checkpoint/tasks/pool.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { StorageError } from '../../io/storage/storage-error.ts';
import type { ModelFile } from '../files/layers-format.ts';
import { bfloat16ReaderOf, type ModelTensor, readTensor } from '../files/source-tensor.ts';
import { type LowRank, loadUpdate, shapeOfUpdate } from '../files/weight-edits.ts';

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
  /** Added to the values, which are these matrices in sequence. */
  updates?: readonly LowRank[];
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

type TypedTensor = ExportedTensor & { dtype: Dtype };

/** A range of a tensor of about a chunk. With an update, it has whole rows of the matrix that starts at `offset`. */
interface Part extends ElementRange {
  tensor: TypedTensor;
  update: LowRank | undefined;
  offset: number;
}

function partsOf(tensor: TypedTensor): Part[] {
  return (tensor.updates ?? [undefined]).flatMap((update, at) => {
    const [rows, columns] = update ? shapeOfUpdate(update) : [elementsOf(tensor.shape), 1];
    const rowsPerPart = Math.max(1, Math.floor(chunkBytes / 4 / columns));
    return Array.from({ length: Math.ceil(rows / rowsPerPart) }, (_, part) => {
      const end = Math.min(rows, (part + 1) * rowsPerPart) * columns;
      return { tensor, update, offset: at * rows * columns, first: part * rowsPerPart * columns, end };
    });
  });
}

/** Reads, merges and rounds several parts at once, also of different tensors, while earlier ones are written. */
async function* storedValues(tensors: readonly TypedTensor[]): AsyncIterable<Uint8Array> {
  const parts = tensors.flatMap(partsOf);
  const bufferBytes = 4 * parts.reduce((most, { first, end }) => Math.max(most, end - first), 0);
  using borrowed = new DisposableStack();
  const buffers: SharedArrayBuffer[] = [];
  const bufferOf = (slot: number) => (buffers[slot] ??= borrowed.use(borrowShared(bufferBytes)).buffer);
  // Besides the parts that threads compute, one is being read and one written.
  const slots = poolFor(totalBytes(tensors)).threads + 2;
  yield* mapInOrder(parts, slots, (part, slot) => encode(part, bufferOf(slot)));
}

/** Returns the start of `buffer`. Values that stay in bfloat16 are never widened outside the processor's cache. */
async function encode(part: Part, buffer: SharedArrayBuffer): Promise<Uint8Array> {
  const { tensor, offset, first, end } = part;
  const { name, dtype, isTrained } = tensor;
  const readBfloat16 = dtype === 'float32' ? undefined : bfloat16ReaderOf(tensor);
  const values = floatsIn(buffer, 0, end - first, readBfloat16 !== undefined);
  const start = offset + first;
  const update = part.update && (await loadUpdate(part.update, part));
  await (values instanceof Uint16Array ? readBfloat16!(values, start) : readTensor(tensor, values, start));

  if (dtype === 'float32') {
    if (update !== undefined) await runOnValues({ kind: 'addLowRank', update }, values);
    return new Uint8Array(buffer, 0, values.byteLength);
  }
  const isUnchanged = readBfloat16 !== undefined && dtype === 'bfloat16' && update === undefined;
  const seed = isTrained ? crc32(name) + start : undefined;
  const hasOverflowed = !isUnchanged && (await runOnValues({ kind: 'roundToHalves', update, dtype, seed }, values));
  if (hasOverflowed)
    throw new StorageError('unusable', `${name} has values that are too large for float16; add --dtype bfloat16`);
  return new Uint8Array(buffer, 0, 2 * values.length);
}
