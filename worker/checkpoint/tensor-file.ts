import { createHash } from 'node:crypto';
import { elementsOf } from '../engine/tensor.ts';
import type { StateTensor, TensorSpec } from '../graph/saved-model.ts';
import { joinLocation } from '../storage/location.ts';
import type { FileAccess } from '../storage/storage.ts';
import { digestTensors } from './digest.ts';
import { openFile, type ReadableFile, readBytes } from './file.ts';
import { type Decoded, decodeLayout, headBytes, type Layout, prefixBytes, shardDigest } from './format.ts';
import { type ElementRange, overlap, rangeOf, shardsOverlapping } from './shards.ts';
import { blockBytes, totalBytes } from './state-buffer.ts';

/** The unit in which a tensor is read and verified. Its range is in elements of the whole tensor. */
interface Block extends ElementRange {
  file: ReadableFile;
  offset: number;
  sha256: string;
  /** Names the tensor, and the shard file if there is one. */
  label: string;
}

/** A tensor of an open checkpoint, with any number of shards. */
export interface StoredTensor extends TensorSpec {
  sha256: string;
  /** The blocks that overlap a range, in order. Opens only their files. Throws CorruptError or StorageError. */
  blocks: (range: ElementRange) => Promise<Block[]>;
}

/** A part of a checkpoint is missing or damaged. */
export class CorruptError extends Error {}

/** Reads the header of a checkpoint, and checks the length of the file. */
export async function readLayout(file: ReadableFile): Promise<Decoded<Layout>> {
  const prefix = await readBytes(file, 0, prefixBytes);
  const layout = decodeLayout(await readBytes(file, 0, Math.max(headBytes(prefix), prefix.length)));
  if (!layout.ok || file.bytes === layout.value.totalBytes) return layout;
  const cut = layout.value.tensors.find((tensor) => (tensor.offset ?? -Infinity) + totalBytes([tensor]) > file.bytes);
  return { ok: false, reason: cut ? `truncated in tensor ${cut.name}` : 'longer than its header says' };
}

/** The tensors of the checkpoint `file`, whose shard files are in the same directory. Reads nothing yet. */
export function openTensors(
  file: ReadableFile & { path: string },
  { tensors, shards = [] }: Layout,
  storage: FileAccess,
): StoredTensor[] {
  const opened: ReturnType<typeof openShard>[] = [];
  return tensors.map(({ name, shape, sha256, offset }) => {
    const blocks = async (range: ElementRange) => {
      const label = `tensor ${name}`;
      if (offset !== undefined) return split({ ...rangeOf({ shape }), file, offset, sha256, label }, range);
      const parts = shardsOverlapping(shape, shards.length, range).map(async (index) => {
        const [shard, held] = [shards[index]!, rangeOf({ shape, shard: { index, count: shards.length } })];
        opened[index] ??= openShard(joinLocation(file.path, '..', shard.name), shard, storage);
        const part = (await opened[index]).get(name);
        if (part?.offset === undefined || elementsOf(part.shape) !== held.end - held.first)
          throw new CorruptError(`shard ${shard.name} lacks ${label}`);
        return split({ ...part, ...held, offset: part.offset, label: `${label} of shard ${shard.name}` }, range);
      });
      return (await Promise.all(parts)).flat();
    };
    return { name, shape, sha256, blocks };
  });
}

async function openShard(path: string, { name, sha256 }: { name: string; sha256: string }, storage: FileAccess) {
  const corrupt = (reason: string) => new CorruptError(`shard ${name}: ${reason}`);
  const file = await openFile(path, storage);
  if (!file.ok) throw corrupt(file.reason);
  const layout = await readLayout(file);
  if (!layout.ok) throw corrupt(layout.reason);
  const { tensors } = layout.value;
  const digests = tensors.map((tensor) => tensor.sha256);
  if (shardDigest(tensors, digests) !== sha256) throw corrupt('it belongs to another checkpoint');
  return new Map(tensors.map((tensor) => [tensor.name, { ...tensor, file }]));
}

const blockElements = blockBytes / 4;

/** Cuts a contiguous part of a tensor, whose `sha256` is that of all its blocks, and keeps what overlaps `range`. */
function split({ file, label, offset, sha256, ...part }: Block, range: ElementRange): Block[] {
  const wanted = overlap(part, range);
  if (wanted.first >= wanted.end) return [];
  const blocks: Block[] = [];
  for (let at = Math.floor((wanted.first - part.first) / blockElements); ; at++) {
    const first = part.first + at * blockElements;
    if (first >= wanted.end) return blocks;
    const end = Math.min(first + blockElements, part.end);
    blocks.push({
      file,
      label,
      first,
      end,
      offset: offset + at * blockBytes,
      sha256: sha256.slice(64 * at, 64 * (at + 1)),
    });
  }
}

/** Hides the latency of an object store. */
const concurrentReads = 8;

/**
 * Fills each target, whole or a shard, from the stored tensor of its name, and verifies every block that it reads.
 * @returns the reason if a tensor is corrupt; the targets are overwritten even then
 * @throws StorageError
 */
export async function loadTensors(
  stored: readonly StoredTensor[],
  targets: readonly StateTensor[],
): Promise<string | undefined> {
  const byName = new Map(stored.map((tensor) => [tensor.name, tensor]));
  const reads: (() => Promise<unknown>)[] = [];
  // These blocks are read in place, and then hashed on the thread pool.
  const inner: (StateTensor & { block: Block })[] = [];
  try {
    for (const target of targets) {
      const range = rangeOf(target);
      const source = byName.get(target.name);
      if (source?.shape.join() !== target.shape.join()) return `model mismatch in ${target.name}`;
      for (const block of await source.blocks(range)) {
        const { first, end } = overlap(block, range);
        const data = target.data.subarray(first - range.first, end - range.first);
        if (data.length < block.end - block.first) {
          reads.push(async () => data.set(await readVerified(block, range)));
        } else {
          inner.push({ name: target.name, shape: [data.length], data, block });
          reads.push(() => readBlock(block, data));
        }
      }
    }
    await runConcurrently(reads);
  } catch (error) {
    if (error instanceof CorruptError) return error.message;
    throw error;
  }
  const digests = await digestTensors(inner);
  const corrupt = inner.find(({ block }, index) => block.sha256 !== digests[index]);
  return corrupt && `checksum mismatch in ${corrupt.block.label}`;
}

/**
 * Yields a range of a tensor, block by block. Each chunk is verified, and valid until the next one is requested.
 * @throws CorruptError or StorageError
 */
export async function* streamTensor(tensor: StoredTensor, range: ElementRange): AsyncGenerator<Float32Array> {
  const blocks = await tensor.blocks(range);
  const length = blocks.reduce((most, { first, end }) => Math.max(most, end - first), 0);
  const buffers = blocks.slice(0, concurrentReads).map(() => new Float32Array(length));
  for (let at = 0; at < blocks.length; at += concurrentReads) {
    const batch = blocks.slice(at, at + concurrentReads);
    yield* await Promise.all(batch.map((block, slot) => readVerified(block, range, buffers[slot])));
  }
}

/** Returns the part of the block that is in `range`. */
async function readVerified(
  block: Block,
  range: ElementRange,
  buffer: Float32Array = new Float32Array(block.end - block.first),
): Promise<Float32Array> {
  const data = buffer.subarray(0, block.end - block.first);
  await readBlock(block, data);
  if (createHash('sha256').update(data).digest('hex') !== block.sha256)
    throw new CorruptError(`checksum mismatch in ${block.label}`);
  const { first, end } = overlap(block, range);
  return data.subarray(first - block.first, end - block.first);
}

function readBlock({ file, offset }: Block, { buffer, byteOffset, byteLength }: Float32Array): Promise<number> {
  return file.read(offset, new Uint8Array(buffer, byteOffset, byteLength));
}

/** No read may outlive this call, because the caller may load another checkpoint into the same targets. */
async function runConcurrently(reads: readonly (() => Promise<unknown>)[]): Promise<void> {
  const queue = reads.values();
  const drain = async () => {
    for (const read of queue) await read();
  };
  for (const result of await Promise.allSettled(Array.from({ length: concurrentReads }, drain)))
    if (result.status === 'rejected') throw result.reason;
}
