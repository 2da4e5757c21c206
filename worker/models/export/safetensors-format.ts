import { crc32 } from 'node:zlib';
import { safetensorsHeader } from '../../checkpoint/format.ts';
import type { ElementRange } from '../../checkpoint/shards.ts';
import { chunkBytes, floatsIn, totalBytes } from '../../checkpoint/state-buffer.ts';
import { borrowShared, mapInOrder, poolFor, runOnValues } from '../../checkpoint/tasks/pool.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { StorageError } from '../../io/storage/storage-error.ts';
import type { Dtype } from '../../program/pretrained.ts';
import type { ModelFile } from '../files/layers-format.ts';
import { bfloat16ReaderOf, type FileTensor, type ModelTensor, readTensor } from '../files/source-tensor.ts';
import { type LowRank, loadUpdate, shapeOfUpdate } from '../files/weight-edits.ts';

const storedTypes = { float32: 'F32', bfloat16: 'BF16', float16: 'F16' } as const;

export interface SafetensorsOptions {
  /** Defaults to float32. */
  dtype?: Dtype | undefined;
  /** The size limit of a shard. A larger tensor gets a shard of its own. Default: 5 GB, as in huggingface_hub. */
  maxShardBytes?: number;
}

export type ExportedTensor = ModelTensor & {
  /**
   * If set, the tensor is rounded stochastically instead of to the nearest value. Fine-tuning changes most weights by
   * less than half a bfloat16 step, so rounding to nearest would restore the pretrained value.
   */
  isTrained?: boolean;
  /** LoRA updates to merge into the tensor. The tensor is a stack of matrices, and update i is added to matrix i. */
  updates?: readonly LowRank[];
  /** Takes precedence over the dtype of the file. */
  exportDtype?: Dtype | undefined;
  /** If set, the file gets exactly the bytes and the dtype of `copyOf`, without any conversion. */
  copyOf?: FileTensor | undefined;
  /** Set if the tensor may hold infinite values. Otherwise an infinite value is reported as a float16 overflow. */
  mayBeInfinite?: boolean;
};

function storedBytes({ shape, exportDtype, copyOf }: ExportedTensor, fileDtype: Dtype): number {
  return copyOf?.bytes ?? elementsOf(shape) * ((exportDtype ?? fileDtype) === 'float32' ? 4 : 2);
}

function bytesOf(tensors: readonly ExportedTensor[], fileDtype: Dtype): number {
  return tensors.reduce((sum, tensor) => sum + storedBytes(tensor, fileDtype), 0);
}

export const indexName = 'model.safetensors.index.json';
export const shardPattern = /^model-\d{5}-of-\d{5}\.safetensors$/;

export function safetensorsFile(
  name: string,
  tensors: readonly ExportedTensor[],
  metadata: Readonly<Record<string, string>>,
  { dtype = 'float32' }: SafetensorsOptions = {},
): ModelFile {
  // Store the tensors with the widest dtype first, so that every tensor is aligned to its element size.
  const elementBytes = (tensor: ExportedTensor) => storedBytes(tensor, dtype) / elementsOf(tensor.shape) || 0;
  const typed = tensors
    .map((tensor) => ({ ...tensor, exportDtype: tensor.exportDtype ?? dtype }))
    .toSorted((a, b) => elementBytes(b) - elementBytes(a));
  const header = safetensorsHeader(
    typed.map((tensor) => ({
      ...tensor,
      storedType: tensor.copyOf?.dtype ?? storedTypes[tensor.exportDtype],
      storedBytes: storedBytes(tensor, dtype),
    })),
    metadata,
  );
  async function* chunks() {
    yield header;
    yield* storedValues(typed);
  }
  const bytes = header.length + bytesOf(tensors, dtype);
  return { name, content: { maxBytes: bytes, chunks }, bytes };
}

/**
 * Returns the weight files in the layout of `save_pretrained`. If the tensors fit in one shard, the only file is
 * `model.safetensors`. Otherwise the result is several shard files and an index file.
 */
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

type TypedTensor = ExportedTensor & { exportDtype: Dtype };

/**
 * A range of a tensor that is encoded in one piece. If `update` is set, the range covers whole rows of one matrix, and
 * that matrix starts at `offset`. If the tensor has `copyOf`, the range counts bytes instead of elements.
 */
interface Part extends ElementRange {
  tensor: TypedTensor;
  update: LowRank | undefined;
  offset: number;
}

function partsOf(tensor: TypedTensor): Part[] {
  return (tensor.updates ?? [undefined]).flatMap((update, at) => {
    const [rows, columns] = update ? shapeOfUpdate(update) : [tensor.copyOf?.bytes ?? elementsOf(tensor.shape), 1];
    const rowsPerPart = Math.max(1, Math.floor(chunkBytes / 4 / columns));
    return Array.from({ length: Math.ceil(rows / rowsPerPart) }, (_, part) => {
      const end = Math.min(rows, (part + 1) * rowsPerPart) * columns;
      return { tensor, update, offset: at * rows * columns, first: part * rowsPerPart * columns, end };
    });
  });
}

/** Yields the encoded bytes of all tensors in order. While the caller writes one part, the next parts are encoded. */
async function* storedValues(tensors: readonly TypedTensor[]): AsyncIterable<Uint8Array> {
  const parts = tensors.flatMap(partsOf);
  const bufferBytes = 4 * parts.reduce((most, { first, end }) => Math.max(most, end - first), 0);
  using borrowed = new DisposableStack();
  const buffers: SharedArrayBuffer[] = [];
  const bufferOf = (slot: number) => (buffers[slot] ??= borrowed.use(borrowShared(bufferBytes)).buffer);
  // Use one buffer per encoding thread, and two more buffers: one to read a part and one to write a part.
  const slots = poolFor(totalBytes(tensors)).threads + 2;
  yield* mapInOrder(parts, slots, (part, slot) => encode(part, bufferOf(slot)));
}

async function encode(part: Part, buffer: SharedArrayBuffer): Promise<Uint8Array> {
  const { tensor, offset, first, end } = part;
  const { name, exportDtype: dtype, isTrained, copyOf, mayBeInfinite } = tensor;
  if (copyOf !== undefined) {
    const bytes = new Uint8Array(buffer, 0, end - first);
    await copyOf.readBytes(bytes, first);
    return bytes;
  }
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
  if (hasOverflowed && !mayBeInfinite)
    throw new StorageError('unusable', `${name} has values that are too large for float16; add --dtype bfloat16`);
  return new Uint8Array(buffer, 0, 2 * values.length);
}
