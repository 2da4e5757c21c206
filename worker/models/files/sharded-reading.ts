import { distribute, type Peers, type Piece, pieceOf, type RankRange } from '../../checkpoint/pieces.ts';
import { type ElementRange, rangeOf } from '../../checkpoint/shards.ts';
import { chunkBytes, floatsIn } from '../../checkpoint/state-buffer.ts';
import { drainConcurrently, maxThreads, poolFor, type RunTask } from '../../checkpoint/tasks/pool.ts';
import { blockSizeOf, isStack, packedRuns, packedWords } from '../../engine/quantized-matrix.ts';
import { elementsOf, type Floats } from '../../engine/tensor.ts';
import type { HostTensor, Shard } from '../../graph/saved-model.ts';
import { bfloat16ReaderOf, readTensor, type SourceTensor } from './source-tensor.ts';

/**
 * Loads initial weights that are sharded across ranks. Each rank reads a contiguous share of the files, and sends the
 * values to the ranks that own them. A rank thus needs only a few large requests, whatever the layout of the files.
 *
 * A rank runs several reads at once. A thread pool converts the values and copies them into the target tensors. To save
 * work, bfloat16 values stay in bfloat16 until they are copied or quantized.
 */

/**
 * A range of a stored tensor that is fetched in one read. A range never ends inside a block that will be quantized, or
 * inside a row that will be transposed.
 */
export interface Read extends ElementRange {
  /** The model weights that are initialized from this range. Several weights can share one stored tensor. */
  sources: readonly SourceTensor[];
  /** The ranks that receive the values. Default: all ranks. */
  ranks?: RankRange | undefined;
}

/** Divides the stored values evenly among `shard.count` readers, and returns the reads of reader `shard.index`. */
export function planReads(sources: readonly SourceTensor[], shard: Shard, maxElements = chunkBytes / 4): Read[] {
  const groups = [...Map.groupBy(sources, (source) => source.storedAs ?? source).values()];
  const total = groups.reduce((sum, [source]) => sum + elementsOf(source!.shape), 0);
  const reads = groups.flatMap((group) => rangesOf(group, maxElements).map((range) => ({ ...range, sources: group })));
  let planned = 0;
  return reads.filter(({ first, end }) => {
    const middle = planned + (end - first) / 2;
    planned += end - first;
    return first < end && Math.floor((middle * shard.count) / total) === shard.index;
  });
}

const hasPyTorchOrder = ({ transposed, shape }: SourceTensor) => transposed !== undefined || isStack(shape);

function rangesOf(group: readonly SourceTensor[], maxElements: number): readonly ElementRange[] {
  const { shape, transposed, ranges } = group.find((source) => source.transposed) ?? group[0]!;
  const elements = elementsOf(shape);
  if (elements === 0) return [];
  // Blocks are quantized along the rows of PyTorch's layout. If a matrix is stored the other way round, each block is
  // scattered over the file, so read the whole matrix at once.
  const quantized = group.filter(({ quantizedAs }) => quantizedAs !== undefined);
  if (!quantized.every(hasPyTorchOrder)) return [{ first: 0, end: elements }];
  if (transposed === undefined && ranges !== undefined && quantized.length === 0) {
    // The tensor is stored in blocks. Put several blocks in one read, so that they are fetched concurrently.
    const groups = Map.groupBy(ranges(), ({ first }) => Math.floor(first / (4 * maxElements)));
    return [...groups.values()].map((group) => ({ first: group[0]!.first, end: group[group.length - 1]!.end }));
  }
  const row = transposed === undefined ? 1 : elements / transposed.outputs;
  const unit = quantized.reduce((size, { quantizedAs }) => leastCommonMultiple(size, blockSizeOf(quantizedAs!)), row);
  const length = unit * Math.max(1, Math.floor(maxElements / unit));
  return Array.from({ length: Math.ceil(elements / length) }, (_, at) => ({
    first: at * length,
    end: Math.min(elements, (at + 1) * length),
  }));
}

function leastCommonMultiple(a: number, b: number): number {
  const greatestCommonDivisor = (x: number, y: number): number => (y === 0 ? x : greatestCommonDivisor(y, x % y));
  return (a * b) / greatestCommonDivisor(a, b);
}

/** The number of elements that a read's buffers need. A tiny matrix can grow when it is quantized. */
function bufferLengthOf({ sources, first, end }: Read): number {
  const packed = sources.map(({ quantizedAs }) => (quantizedAs ? packedWords(quantizedAs, end - first) : 0));
  return Math.max(end - first, ...packed);
}

/** The limit on the total buffer size of concurrent reads. A single read may exceed the limit. */
const maxBufferBytes = 512 << 20;

/** The size of the read buffers of a rank with eight cores or more. Each thread has two buffers. */
export const readBufferBytes = 2 * maxThreads * chunkBytes;

export interface LoadOptions {
  targets: readonly HostTensor[];
  peers?: Peers | undefined;
  /**
   * State that is shared between calls, if one model is loaded in several calls. `totalBytes` is the model's size in
   * float32, and determines the number of threads. `buffers` holds read buffers for reuse. If each call allocated its
   * own buffers, they would pile up, because allocating shared memory does not trigger V8's garbage collector.
   */
  series?: { totalBytes: number; buffers: SharedArrayBuffer[] };
}

export async function loadReads(
  reads: readonly Read[],
  { targets, peers, series }: LoadOptions,
  onProgress?: (fraction: number) => void,
): Promise<void> {
  const byName = new Map(targets.map((tensor) => [tensor.name, tensor]));
  const ownBytes = reads.reduce((sum, { first, end }) => sum + 4 * (end - first), 0);
  const { totalBytes = ownBytes, buffers = [] } = series ?? {};
  const { run, threads } = poolFor(totalBytes);
  const place = (piece: Piece, target: HostTensor) => run({ kind: 'place', piece }, target);
  const bufferBytes = 4 * reads.reduce((most, read) => Math.max(most, bufferLengthOf(read)), 1);
  const count = Math.min(threads, Math.max(1, Math.floor(maxBufferBytes / (2 * bufferBytes))));
  for (let at = 0; at < 2 * count; at++)
    if ((buffers[at]?.byteLength ?? 0) < bufferBytes) buffers[at] = new SharedArrayBuffer(bufferBytes);
  const unused = buffers.slice(0, 2 * count);
  let done = 0;
  await drainConcurrently(reads, count, async (queue) => {
    const [stored, converted] = unused.splice(0, 2) as [SharedArrayBuffer, SharedArrayBuffer];
    for (const read of queue) {
      const { sources, first, end, ranks } = read;
      const readBfloat16 = bfloat16ReaderOf(sources[0]!);
      const buffered = floatsIn(stored, 0, end - first, readBfloat16 !== undefined);
      const placed = directTargetOf(sources[0]!, byName.get(sources[0]!.name)!, read);
      const values = sources.length === 1 && placed?.byteLength === buffered.byteLength ? placed : buffered;
      await (values instanceof Uint16Array ? readBfloat16!(values, first) : readTensor(sources[0]!, values, first));
      for (const source of sources) {
        const target = byName.get(source.name)!;
        const isNarrow = isBfloat16(target) || (values instanceof Uint16Array && !source.quantizedAs);
        const output = floatsIn(converted, 0, bufferLengthOf(read), isNarrow);
        const pieces = await convert(source, values, first, output, run);
        for (const piece of pieces)
          await distribute({ ...piece, ranks }, target, peers, values === placed ? noop : place);
      }
      done++;
      onProgress?.(done / reads.length);
    }
  });
}

const noop = () => {};

const isBfloat16 = ({ data }: HostTensor) => data instanceof Uint16Array;

/**
 * Returns the slice of `target` that a range of the file can be read into directly. Returns undefined if the values
 * must be transposed or quantized, or if `target` holds only part of the range.
 */
function directTargetOf(source: SourceTensor, target: HostTensor, { first, end }: ElementRange): Floats | undefined {
  const held = rangeOf(target);
  if (source.transposed || source.quantizedAs || first < held.first || end > held.end) return undefined;
  return target.data.subarray(first - held.first, end - held.first);
}

/** Transposes or quantizes `values`, which start at element `first` of the tensor. `data` is the output buffer. */
async function convert(
  source: SourceTensor,
  values: Floats,
  first: number,
  data: Floats,
  run: RunTask,
): Promise<Piece[]> {
  const { name, shape, transposed, quantizedAs } = source;
  const output = { name, shape: [data.length], data };
  if (quantizedAs) {
    const transposes = hasPyTorchOrder(source) ? undefined : { rows: shape[0]! };
    await run({ kind: 'convert', values, transposes, quantizes: quantizedAs }, output);
    const runs = packedRuns(quantizedAs, first, first + values.length);
    return runs.map(({ from, to, length }) => pieceOf(name, data.subarray(from, from + length), { first: to }));
  }
  const result = data.subarray(0, values.length);
  if (!transposed) {
    if (values.BYTES_PER_ELEMENT === data.BYTES_PER_ELEMENT) return [pieceOf(name, values, { first })];
    await run({ kind: 'convert', values }, output);
    return [pieceOf(name, result, { first })];
  }
  const row = elementsOf(shape) / transposed.outputs;
  const rows = values.length / row;
  await run({ kind: 'convert', values, transposes: { rows, window: row / transposed.inputs } }, output);
  return [pieceOf(name, result, { first: first / row, width: rows, stride: transposed.outputs })];
}
