import { subtle } from 'node:crypto';
import { elementsOf } from '../engine/tensor.ts';
import type { StateTensor, TensorSpec } from '../graph/saved-model.ts';
import { joinLocation } from '../io/storage/location.ts';
import { type ReadableFile, readBytes } from '../io/storage/readable-file.ts';
import type { FileAccess } from '../io/storage/storage.ts';
import { StorageError } from '../io/storage/storage-error.ts';
import { digestTensors } from './digest.ts';
import { openFile } from './file.ts';
import { type Decoded, decodeLayout, headBytes, type Layout, prefixBytes, shardDigest } from './format.ts';
import { distribute, type Peers, pieceOf } from './pieces.ts';
import { type ElementRange, overlap, rangeOf, shardsOverlapping, wholeTensor } from './shards.ts';
import { blockBytes, totalBytes } from './state-buffer.ts';
import { drainConcurrently } from './tasks/pool.ts';

/** A part of a tensor that is read and verified as a unit. `first` and `end` index the elements of the whole tensor. */
interface Block extends ElementRange {
  file: ReadableFile;
  offset: number;
  sha256: string;
  /** Names the tensor and, if it is sharded, the shard file. Used in error messages. */
  label: string;
}

/** A tensor in an open checkpoint. Its values are either in the checkpoint file or spread over shard files. */
export interface StoredTensor extends TensorSpec {
  sha256: string;
  ranges: () => ElementRange[];
  /** Returns the blocks that overlap `range`, in order, and opens their files. Throws CorruptError or StorageError. */
  blocks: (range: ElementRange) => Promise<Block[]>;
}

export class CorruptError extends Error {}

/** Throws StorageError. */
export async function readHeader(file: ReadableFile): Promise<ReturnType<typeof decodeLayout>> {
  const prefix = await readBytes(file, 0, prefixBytes);
  return decodeLayout(await readBytes(file, 0, Math.max(headBytes(prefix), prefix.length)));
}

/** Reads the header of a checkpoint, and checks the length of the file. Throws StorageError. */
export async function readLayout(file: ReadableFile): Promise<Decoded<Layout>> {
  const layout = await readHeader(file);
  // Another format must not count as corrupt, because the job would then start from step 0 and delete the checkpoint.
  if ('isOtherFormat' in layout) throw new StorageError('otherFormat', layout.reason);
  if (!layout.ok || file.bytes === layout.value.totalBytes) return layout;
  const cut = layout.value.tensors.find((tensor) => (tensor.offset ?? -Infinity) + totalBytes([tensor]) > file.bytes);
  return { ok: false, reason: cut ? `truncated in tensor ${cut.name}` : 'longer than its header says' };
}

/** Lists the tensors of the checkpoint `file` without reading them. Shard files must be in the same directory. */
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
      const blocksOf = async (index: number) => {
        const shard = shards[index]!;
        const held = rangeOf({ shape, shard: { index, count: shards.length } });
        opened[index] ??= openShard(joinLocation(file.path, '..', shard.name), shard, storage);
        const part = (await opened[index]).get(name);
        if (part?.offset === undefined || elementsOf(part.shape) !== held.end - held.first)
          throw new CorruptError(`shard ${shard.name} lacks ${label}`);
        return split({ ...part, ...held, offset: part.offset, label: `${label} of shard ${shard.name}` }, range);
      };
      // Open the shard files concurrently, because opening can be slow: when `hayate export` reads from a volume, each
      // request starts a process in a pod.
      const parts: Block[][] = [];
      await drainConcurrently(shardsOverlapping(shape, shards.length, range), concurrentReads, async (queue) => {
        for (const index of queue) parts[index] = await blocksOf(index);
      });
      return parts.flat();
    };
    const count = offset === undefined ? shards.length : 1;
    const ranges = () =>
      Array.from({ length: count }, (_, index) => blockRanges(rangeOf({ shape, shard: { index, count } }))).flat();
    return { name, shape, sha256, ranges, blocks };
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

function blockRanges({ first, end }: ElementRange): ElementRange[] {
  return Array.from({ length: Math.ceil((end - first) / blockElements) }, (_, at) => ({
    first: first + at * blockElements,
    end: Math.min(end, first + (at + 1) * blockElements),
  }));
}

/** Splits a tensor or a shard into blocks, and returns the blocks that overlap `range`, each with its own digest. */
function split({ file, label, offset, sha256, ...part }: Block, range: ElementRange): Block[] {
  return blockRanges(part).flatMap((block, at) => {
    const { first, end } = overlap(block, range);
    const digest = sha256.slice(64 * at, 64 * (at + 1));
    return first < end ? [{ ...block, file, label, offset: offset + at * blockBytes, sha256: digest }] : [];
  });
}

/** Enough concurrent reads to hide the latency of an object store. */
const concurrentReads = 8;

/**
 * Fills each target from the stored tensor with the same name, and verifies every block. A target is a whole tensor or
 * a shard. If a block spans the shards of several ranks, only one rank reads the block, and sends each other rank its
 * part. A target is therefore complete only when this function has returned on all ranks.
 * @param peers required if a target is a shard
 * @returns the reason if a tensor is corrupt; the targets are overwritten even then
 * @throws StorageError
 */
export async function loadTensors(
  stored: readonly StoredTensor[],
  targets: readonly StateTensor[],
  peers?: Peers,
): Promise<string | undefined> {
  const byName = new Map(stored.map((tensor, position) => [tensor.name, { ...tensor, position }]));
  const reads: (() => Promise<unknown>)[] = [];
  // The blocks that only this rank needs. Each block is read directly into its target tensor, and verified afterwards.
  const inner: (StateTensor & { block: Block })[] = [];
  try {
    for (const target of targets) {
      const range = rangeOf(target);
      const shard = target.shard ?? wholeTensor;
      const source = byName.get(target.name);
      if (source?.shape.join() !== target.shape.join()) return `model mismatch in ${target.name}`;
      for (const block of await source.blocks(range)) {
        const holders = shardsOverlapping(target.shape, shard.count, block);
        if (holders.length === 1) {
          const data = target.data.subarray(block.first - range.first, block.end - range.first);
          inner.push({ name: target.name, shape: [data.length], data, block });
          reads.push(() => readBlock(block, data));
          // Several ranks need this block, but only one rank reads it. Rotate the reader from tensor to tensor, because
          // the same rank would otherwise read every small tensor.
        } else if (holders[source.position % holders.length] === peers!.rank) {
          const read = async () => pieceOf(target.name, await readVerified(block, block), block);
          reads.push(async () => await distribute(await read(), target, peers));
        }
      }
    }
    await drainConcurrently(reads, concurrentReads, async (queue) => {
      for (const read of queue) await read();
    });
  } catch (error) {
    if (error instanceof CorruptError) return error.message;
    throw error;
  }
  const digests = await digestTensors(inner);
  const corrupt = inner.find(({ block }, index) => block.sha256 !== digests[index]);
  return corrupt && `checksum mismatch in ${corrupt.block.label}`;
}

/**
 * Yields a range of a tensor, one verified block at a time. An array is valid only until the next array is requested.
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
  // Use Web Crypto, because it hashes on another thread and so does not block this thread.
  const digest = Buffer.from(await subtle.digest('SHA-256', data as Float32Array<ArrayBuffer>)).toString('hex');
  if (digest !== block.sha256) throw new CorruptError(`checksum mismatch in ${block.label}`);
  const { first, end } = overlap(block, range);
  return data.subarray(first - block.first, end - block.first);
}

function readBlock({ file, offset }: Block, { buffer, byteOffset, byteLength }: Float32Array): Promise<number> {
  return file.read(offset, new Uint8Array(buffer, byteOffset, byteLength));
}
