import { distribute, type Peers, type Piece, pieceOf } from '../checkpoint/pieces.ts';
import type { ElementRange } from '../checkpoint/shards.ts';
import { chunkBytes } from '../checkpoint/state-buffer.ts';
import { drainConcurrently, poolFor, type RunTask } from '../checkpoint/tasks/pool.ts';
import { isStack, nf4BlockSize, nf4Runs } from '../engine/nf4.ts';
import { elementsOf } from '../engine/tensor.ts';
import type { Shard, StateTensor } from '../graph/saved-model.ts';
import { readTensor, type SourceTensor } from './source-tensor.ts';

/*
 * The ranks divide the sharded initial weights by their place in the files, and not by who
 * holds them. So each reads about its share of the bytes, in a few large requests, whatever the files' layout is.
 * A rank has several reads in progress. Its own thread only reads; the pool transposes, quantizes and places.
 */

/** A range of a tensor's stored values. Of a transposed tensor, it has whole stored rows, and whole blocks of NF4. */
export interface Read extends ElementRange {
  /** The weights that start from these values. */
  sources: readonly SourceTensor[];
}

/** The reads of the rank that holds `shard`. Those of all shards cover each stored value once. */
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

const hasNf4Order = ({ transposed, shape }: SourceTensor) => transposed !== undefined || isStack(shape);

function rangesOf(group: readonly SourceTensor[], maxElements: number): readonly ElementRange[] {
  const { shape, transposed, ranges } = group.find((source) => source.transposed) ?? group[0]!;
  const elements = elementsOf(shape);
  if (elements === 0) return [];
  // The blocks of NF4 run along the rows of PyTorch, so they cross all rows of a matrix that is stored otherwise.
  const quantized = group.filter(({ isQuantized }) => isQuantized);
  if (!quantized.every(hasNf4Order)) return [{ first: 0, end: elements }];
  if (transposed === undefined && ranges !== undefined && quantized.length === 0) {
    // A checkpoint fetches the blocks of one read concurrently.
    const groups = Map.groupBy(ranges(), ({ first }) => Math.floor(first / (4 * maxElements)));
    return [...groups.values()].map((group) => ({ first: group[0]!.first, end: group[group.length - 1]!.end }));
  }
  const row = transposed === undefined ? 1 : elements / transposed.outputs;
  const unit = quantized.length > 0 ? nf4BlockSize * row : row;
  const length = unit * Math.max(1, Math.floor(maxElements / unit));
  return Array.from({ length: Math.ceil(elements / length) }, (_, at) => ({
    first: at * length,
    end: Math.min(elements, (at + 1) * length),
  }));
}

/** Limits the buffers of the reads in progress, unless a single read needs more. */
const maxBufferBytes = 512 << 20;

/**
 * Reads, converts and {@link distribute}s the values of `reads`.
 * @param targets the tensors of this rank
 */
export async function loadReads(
  reads: readonly Read[],
  { targets, peers }: { targets: readonly StateTensor[]; peers?: Peers | undefined },
  onProgress?: (fraction: number) => void,
): Promise<void> {
  const byName = new Map(targets.map((tensor) => [tensor.name, tensor]));
  const { run, threads } = poolFor(reads.reduce((sum, { first, end }) => sum + 4 * (end - first), 0));
  const place = (piece: Piece, target: StateTensor) => run({ kind: 'place', piece }, target);
  const bufferBytes = 4 * reads.reduce((most, { first, end }) => Math.max(most, end - first), nf4BlockSize);
  const count = Math.min(threads, Math.max(1, Math.floor(maxBufferBytes / (2 * bufferBytes))));
  let done = 0;
  await drainConcurrently(reads, count, async (queue) => {
    const stored = new SharedArrayBuffer(bufferBytes);
    const converted = new SharedArrayBuffer(bufferBytes);
    for (const { sources, first, end } of queue) {
      const values = new Float32Array(stored, 0, end - first);
      await readTensor(sources[0]!, values, first);
      for (const source of sources)
        for (const piece of await convert(source, values, first, converted, run))
          await distribute(piece, byName.get(piece.name)!, peers, place);
      done++;
      onProgress?.(done / reads.length);
    }
  });
}

/** The pieces that the stored `values` from `first` on become. They are views of `values` or of `buffer`. */
async function convert(
  source: SourceTensor,
  values: Float32Array,
  first: number,
  buffer: SharedArrayBuffer,
  run: RunTask,
): Promise<Piece[]> {
  const { name, shape, transposed, isQuantized } = source;
  const data = new Float32Array(buffer);
  const output = { name, shape: [data.length], data };
  const reordered = data.subarray(0, values.length);
  if (isQuantized) {
    if (!hasNf4Order(source)) await run({ kind: 'transpose', values, rows: shape[0]! }, output);
    await run({ kind: 'quantize', values: hasNf4Order(source) ? values : reordered }, output);
    const runs = nf4Runs(elementsOf(shape), first, first + values.length);
    return runs.map(({ from, to, length }) => pieceOf(name, data.subarray(from, from + length), { first: to }));
  }
  if (!transposed) return [pieceOf(name, values, { first })];
  const row = elementsOf(shape) / transposed.outputs;
  const rows = values.length / row;
  await run({ kind: 'transpose', values, rows, window: row / transposed.inputs }, output);
  return [pieceOf(name, reordered, { first: first / row, width: rows, stride: transposed.outputs })];
}
