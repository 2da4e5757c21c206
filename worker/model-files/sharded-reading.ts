import { type Piece, pieceOf } from '../checkpoint/pieces.ts';
import type { ElementRange } from '../checkpoint/shards.ts';
import { chunkBytes } from '../checkpoint/state-buffer.ts';
import { elementsOf } from '../engine/tensor.ts';
import type { Shard } from '../graph/saved-model.ts';
import { readTensor, type SourceTensor } from './source-tensor.ts';

/*
 * The ranks that share a copy of the state divide its initial weights by their place in the files, and not by who
 * holds them. So each reads about its share of the bytes, in a few large requests, whatever the files' layout is.
 */

/** A range of a tensor's stored values. Of a transposed tensor, it has whole stored rows. */
export interface Read extends ElementRange {
  /** The weights that start from these values. */
  sources: readonly SourceTensor[];
}

/** The reads of the rank that holds `shard`. Those of all shards cover each stored value once. */
export function planReads(sources: readonly SourceTensor[], shard: Shard, maxElements = chunkBytes / 4): Read[] {
  const groups = [...Map.groupBy(sources, (source) => source.storedAs ?? source).values()];
  const total = groups.reduce((sum, [source]) => sum + elementsOf(source!.shape), 0);
  const reads = groups.flatMap((group) => {
    const strictest = group.find(({ transposed }) => transposed) ?? group[0]!;
    return rangesOf(strictest, maxElements).map((range) => ({ ...range, sources: group }));
  });
  let planned = 0;
  return reads.filter(({ first, end }) => {
    const middle = planned + (end - first) / 2;
    planned += end - first;
    return first < end && Math.floor((middle * shard.count) / total) === shard.index;
  });
}

function rangesOf({ shape, transposed, ranges }: SourceTensor, maxElements: number): readonly ElementRange[] {
  const elements = elementsOf(shape);
  if (elements === 0) return [];
  if (transposed === undefined && ranges !== undefined) {
    // A checkpoint fetches the blocks of one read concurrently.
    const groups = Map.groupBy(ranges(), ({ first }) => Math.floor(first / (4 * maxElements)));
    return [...groups.values()].map((group) => ({ first: group[0]!.first, end: group[group.length - 1]!.end }));
  }
  const row = transposed === undefined ? 1 : elements / transposed.outputs;
  const length = row * Math.max(1, Math.floor(maxElements / row));
  return Array.from({ length: Math.ceil(elements / length) }, (_, at) => ({
    first: at * length,
    end: Math.min(elements, (at + 1) * length),
  }));
}

/** One piece for each source. */
export async function* readPieces({ sources, ...range }: Read): AsyncGenerator<Piece> {
  if (sources.length === 1) return yield await readPiece(sources[0]!, range);
  const { transposed: _, ...stored } = sources[0]!;
  const { data } = await readPiece(stored, range);
  async function* chunks() {
    yield new Float32Array(data.buffer);
  }
  for (const source of sources) yield await readPiece({ ...source, chunks }, range);
}

async function readPiece(source: SourceTensor, { first, end }: ElementRange): Promise<Piece> {
  const { name, shape, transposed } = source;
  const values = new Float32Array(end - first);
  await readTensor(source, values, first);
  if (transposed === undefined) return pieceOf(name, values, { first });
  const row = elementsOf(shape) / transposed.outputs;
  return pieceOf(name, values, { first: first / row, width: values.length / row, stride: transposed.outputs });
}
