import { type ElementRange, overlap, wholeTensor } from '../../checkpoint/shards.ts';
import { chunkBytes } from '../../checkpoint/state-buffer.ts';
import { borrowShared, runOnValues } from '../../checkpoint/tasks/pool.ts';
import type { LowRankUpdate } from '../../engine/host-kernels.ts';
import { nf4BlockSize } from '../../engine/nf4.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { TensorSpec } from '../../graph/saved-model.ts';
import type { ScoreScale } from '../../program/pretrained.ts';
import { loadReads, planReads } from './sharded-reading.ts';
import {
  bfloat16ReaderOf,
  loadTensor,
  type ModelTensor,
  readTensor,
  type SourceTensor,
  type StreamedTensor,
  valuesOf,
} from './source-tensor.ts';

/*
 * Transformations that are applied to a weight while it is streamed, during loading or export. Any range of a
 * transformed weight can be read independently. The arithmetic runs on the thread pool, so reading several ranges at
 * once uses several cores. A "stack" is a tensor of several matrices, such as one matrix per expert.
 */

const wholeRange = ({ shape }: Pick<TensorSpec, 'shape'>): ElementRange => ({ first: 0, end: elementsOf(shape) });

/** The low-rank update `scale · left · right`. `left` is `[rows, rank]`, and `right` is `[rank, columns]`. */
export interface LowRank {
  left: ModelTensor;
  right: ModelTensor;
  scale: number;
}

/**
 * Splits a low-rank update into one update per matrix. If `left` and `right` are 3D, axis 0 indexes the matrices.
 * @param splits each matrix is further split by rows into this many parts
 */
export function lowRanksOf({ left, right, scale }: LowRank, splits = 1): LowRank[] {
  const leftShape = [left.shape.at(-2)! / splits, left.shape.at(-1)!];
  const rightShape = right.shape.slice(-2);
  const lefts = held(left);
  const rights = held(right);
  return Array.from({ length: elementsOf(left.shape) / elementsOf(leftShape) }, (_, at) => ({
    left: partOf(lefts, at * elementsOf(leftShape), leftShape),
    right: partOf(rights, Math.floor(at / splits) * elementsOf(rightShape), rightShape),
    scale,
  }));
}

export const shapeOfUpdate = ({ left, right }: LowRank) => [left.shape[0]!, right.shape[1]!] as const;

/**
 * Loads the rows of `left` that correspond to the given range of the weight, and all of `right`. The range must consist
 * of whole rows.
 */
export async function loadUpdate(
  { left, right, scale }: LowRank,
  { first, end }: ElementRange,
): Promise<LowRankUpdate> {
  const [rank, columns] = right.shape as [number, number];
  const leftRows = partOf(left, (first / columns) * rank, [(end - first) / columns, rank]);
  return { left: await loadTensor(leftRows), right: await loadTensor(right), rank, scale };
}

/** Computes `weight + scale · left · right`. `weight` is a matrix, or a 3D stack of matrices. */
export function withLowRankUpdate(
  weight: ModelTensor,
  left: ModelTensor,
  right: ModelTensor,
  scale: number,
): StreamedTensor {
  const matrices = lowRanksOf({ left, right, scale }).map((lowRank, at) => {
    const shape = shapeOfUpdate(lowRank);
    const matrix = partOf(weight, at * elementsOf(shape), shape);
    return inParts(matrix, shape[1], async (values, first) => {
      const update = await loadUpdate(lowRank, { first, end: first + values.length });
      await readTensor(matrix, values, first);
      await runOnValues({ kind: 'addLowRank', update }, values);
    });
  });
  return concatenated(weight.name, weight.shape, matrices);
}

/** Returns a view into `tensor`. The view starts at the flat index `start` and has the given `shape`. */
export function partOf(tensor: ModelTensor, start: number, shape: readonly number[]): StreamedTensor {
  const chunks: StreamedTensor['chunks'] = async function* ({ first, end } = wholeRange({ shape })) {
    yield* valuesOf(tensor, { first: start + first, end: start + end });
  };
  const readBfloat16 = bfloat16ReaderOf(tensor);
  if (readBfloat16 !== undefined) chunks.readBfloat16 = (target, first) => readBfloat16(target, start + first);
  return { name: tensor.name, shape, chunks };
}

/** Concatenates the values of `parts`. The result supports `readBfloat16` only if every part does. */
export function concatenated(name: string, shape: readonly number[], parts: readonly StreamedTensor[]): StreamedTensor {
  /** Yields each part that overlaps `range`. `first` and `end` are relative to the part. */
  function* partsIn(range: ElementRange) {
    let start = 0;
    for (const part of parts) {
      const { first, end } = overlap(range, { first: start, end: start + elementsOf(part.shape) });
      if (first < end) yield { part, start, first: first - start, end: end - start };
      start += elementsOf(part.shape);
    }
  }
  const chunks: StreamedTensor['chunks'] = async function* (range = { first: 0, end: Infinity }) {
    for (const { part, first, end } of partsIn(range)) yield* part.chunks({ first, end });
  };
  if (parts.every(bfloat16ReaderOf))
    chunks.readBfloat16 = async (target, offset) => {
      for (const { part, start, first, end } of partsIn({ first: offset, end: offset + target.length }))
        await part.chunks.readBfloat16!(target.subarray(start + first - offset, start + end - offset), first);
    };
  return { name, shape, chunks };
}

/** Transposes `[…kernelSize, rows, columns]` to `[columns, rows, …kernelSize]`. The result is held in memory. */
export function transposed(tensor: ModelTensor): StreamedTensor {
  const [rows, columns] = tensor.shape.slice(-2) as [number, number];
  const window = tensor.shape.slice(0, -2);
  const shape = [columns, rows, ...window];
  const axes = window.length === 0 ? { outputs: rows, inputs: columns } : { outputs: elementsOf(window), inputs: rows };
  const source = { ...partOf(tensor, 0, shape), transposed: axes };
  return converted(source, async () => source);
}

/** Transposes each matrix of `[matrices, rows, columns]`. Only the matrices that are being read are held in memory. */
export function transposedStack(stack: ModelTensor): StreamedTensor {
  const [count, rows, columns] = stack.shape as [number, number, number];
  const shape = [count, columns, rows];
  if ('chunks' in stack && stack.chunks.transposeOf) return partOf(stack.chunks.transposeOf, 0, shape);
  const size = rows * columns;
  // Cache the transposed matrices by weak reference, so that the garbage collector frees them. This code cannot tell
  // when a matrix is no longer needed, because a rank may read only part of the matrix.
  const recent = new Map<number, WeakRef<Promise<Float32Array>>>();
  const transpose = (at: number) => {
    const matrix = { name: stack.name, shape: [columns, rows] };
    const source = { ...partOf(stack, at * size, matrix.shape), transposed: { outputs: rows, inputs: columns } };
    const values = loadConverted(matrix, source);
    recent.set(at, new WeakRef(values));
    values.catch(() => recent.delete(at));
    return values;
  };
  const chunks: StreamedTensor['chunks'] = async function* ({ first, end } = wholeRange(stack)) {
    for (let at = Math.floor(first / size); at * size < end; at++) {
      const values = await (recent.get(at)?.deref() ?? transpose(at));
      yield values.subarray(Math.max(0, first - at * size), end - at * size);
    }
  };
  chunks.transposeOf = stack;
  return { name: stack.name, shape, chunks };
}

export function converted({ name, shape }: TensorSpec, open: () => Promise<SourceTensor>): StreamedTensor {
  return computed(name, shape, async () => await loadConverted({ name, shape }, await open()));
}

async function loadConverted({ name, shape }: TensorSpec, source: SourceTensor): Promise<Float32Array> {
  const target = { name, shape, data: new Float32Array(elementsOf(shape)) };
  await loadReads(planReads([source], wholeTensor), { targets: [target] });
  return target.data;
}

/** `table.index_select(0, ids)`. */
export function selectRows(table: ModelTensor, ids: readonly number[]): StreamedTensor {
  const width = elementsOf(table.shape.slice(1));
  return computed(`${table.name}[${ids.join()}]`, [ids.length, width], async () => {
    const rows = new Float32Array(ids.length * width);
    for (const [at, id] of ids.entries())
      await readTensor(table, rows.subarray(at * width, (at + 1) * width), id * width);
    return rows;
  });
}

/** `table.index_copy(0, ids, rows)`. */
export function withRows(table: ModelTensor, ids: readonly number[], rows: ModelTensor): StreamedTensor {
  const width = elementsOf(table.shape.slice(1));
  async function* chunks(range?: ElementRange) {
    const values = await loadTensor(rows);
    let start = range?.first ?? 0;
    for await (const chunk of valuesOf(table, range)) {
      const edited = chunk.slice();
      const held = { first: start, end: start + chunk.length };
      for (const [at, id] of ids.entries()) {
        const { first, end } = overlap(held, { first: id * width, end: (id + 1) * width });
        const from = first + (at - id) * width;
        if (first < end) edited.set(values.subarray(from, from + end - first), first - start);
      }
      start = held.end;
      yield edited;
    }
  }
  return { name: table.name, shape: table.shape, chunks };
}

/** Grows an embedding to `count` rows. Each new row is the mean of the old rows, as in `resize_token_embeddings`. */
export function withMeanRows(table: ModelTensor, count: number): StreamedTensor {
  const shape = table.shape.with(0, count);
  const width = elementsOf(shape.slice(1));
  const old = wholeRange(table);
  let mean: Promise<Float32Array> | undefined;
  async function* chunks(range: ElementRange = { first: 0, end: elementsOf(shape) }) {
    if (range.first < old.end) yield* valuesOf(table, overlap(range, old));
    const first = Math.max(range.first, old.end);
    if (first >= range.end) return;
    const row = await (mean ??= meanRow(table, width));
    yield Float32Array.from({ length: range.end - first }, (_, at) => row[(first + at) % width]!);
  }
  return { name: table.name, shape, chunks };
}

async function meanRow(table: ModelTensor, width: number): Promise<Float32Array> {
  const sums = new Float64Array(width);
  let column = 0;
  for await (const chunk of valuesOf(table)) {
    for (let at = 0; at < chunk.length; at++, column = (column + 1) % width) sums[column]! += chunk[at]!;
  }
  return Float32Array.from(sums, (sum) => sum / table.shape[0]!);
}

/**
 * Converts a head's weight between the user's unit, which files have, and standardized scores.
 * @param weight has the axis of the outputs first
 */
export function rescaled(
  weight: ModelTensor,
  { means, deviations }: ScoreScale,
  to: 'unit' | 'standard',
): StreamedTensor {
  const perOutput = elementsOf(weight.shape) / means.length;
  return inParts(weight, perOutput, async (values, first) => {
    await readTensor(weight, values, first);
    for (const [at, value] of values.entries()) {
      const output = Math.floor((first + at) / perOutput);
      values[at] =
        to === 'unit' ? value * deviations[output]! + means[output]! : (value - means[output]!) / deviations[output]!;
    }
  });
}

/** Quantizes a weight to NF4 and back, as QLoRA does. The weight must be in PyTorch's order, `[outputs, inputs]`. */
export function roundedToNf4(weight: ModelTensor): StreamedTensor {
  return inParts(weight, nf4BlockSize, async (values, first) => {
    await readTensor(weight, values, first);
    await runOnValues({ kind: 'roundToNf4' }, values);
  });
}

/**
 * Returns a tensor whose values are computed on demand, about `chunkBytes` at a time, in shared memory.
 * @param unit each computed part is aligned to a multiple of this many elements
 * @param fill writes one part into `values`. `first` is the flat index of the part's first element.
 */
export function inParts(
  { name, shape }: TensorSpec,
  unit: number,
  fill: (values: Float32Array, first: number) => Promise<void>,
): StreamedTensor {
  const partLength = unit * Math.max(1, Math.floor(chunkBytes / 4 / unit));
  async function* chunks({ first, end } = wholeRange({ shape })) {
    using borrowed = borrowShared(4 * partLength);
    const unitsEnd = Math.min(elementsOf(shape), Math.ceil(end / unit) * unit);
    for (let start = first - (first % unit); start < end; start += partLength) {
      const values = new Float32Array(borrowed.buffer, 0, Math.min(partLength, unitsEnd - start));
      await fill(values, start);
      yield values.subarray(Math.max(0, first - start), end - start);
    }
  }
  return { name, shape, chunks };
}

/** Caches a checkpoint tensor block by block. Otherwise, every small read would load and verify a whole block. */
export function buffered(tensor: ModelTensor): ModelTensor {
  if ('data' in tensor || tensor.ranges === undefined) return tensor;
  const blocks = tensor.ranges().map(({ first, end }) => held(partOf(tensor, first, [end - first])));
  return concatenated(tensor.name, tensor.shape, blocks);
}

const held = (tensor: ModelTensor) => computed(tensor.name, tensor.shape, () => loadTensor(tensor));

/** A tensor that is computed on first use. Once its last element has been read, its values may be garbage collected. */
function computed(name: string, shape: readonly number[], compute: () => Promise<Float32Array>): StreamedTensor {
  let kept: Promise<Float32Array> | undefined;
  let recent: WeakRef<Promise<Float32Array>> | undefined;
  const start = () => {
    kept = compute();
    recent = new WeakRef(kept);
    // Do not cache a failure, so that a retry computes the values again.
    kept.catch(() => (kept = recent = undefined));
    return kept;
  };
  async function* chunks({ first, end } = wholeRange({ shape })) {
    const values = kept ?? recent?.deref() ?? start();
    if (end >= elementsOf(shape)) kept = undefined;
    yield (await values).subarray(first, end);
  }
  return { name, shape, chunks };
}
