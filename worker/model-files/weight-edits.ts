import { type ElementRange, overlap } from '../checkpoint/shards.ts';
import { dequantizeNf4, nf4BlockSize, quantizeNf4, transposeMatrix } from '../engine/nf4.ts';
import { elementsOf } from '../engine/tensor.ts';
import { loadTensor, type ModelTensor, readTensor, type StreamedTensor, valuesOf } from './source-tensor.ts';

/*
 * Changes to a weight that are applied while it is read, both to load a model and to export one. The weight itself is
 * streamed, and any range of the result can be read alone.
 */

const wholeRange = ({ shape }: ModelTensor): ElementRange => ({ first: 0, end: elementsOf(shape) });

/** `weight + scale · left · right`, for `[rows, columns]`, `[rows, rank]` and `[rank, columns]`. */
export function withLowRankUpdate(
  weight: ModelTensor,
  left: ModelTensor,
  right: ModelTensor,
  scale: number,
): StreamedTensor {
  const [rank, columns] = right.shape as [number, number];
  async function* chunks(range?: ElementRange) {
    const leftValues = await loadTensor(left);
    const rightValues = await loadTensor(right);
    const update = new Float64Array(columns);
    let updatedRow = -1;
    let at = range?.first ?? 0;
    for await (const chunk of valuesOf(weight, range)) {
      const sums = new Float32Array(chunk.length);
      for (let index = 0; index < chunk.length; ) {
        const row = Math.floor(at / columns);
        if (row !== updatedRow) multiplyRow(leftValues.subarray(row * rank, (row + 1) * rank), rightValues, update);
        updatedRow = row;
        for (let column = at % columns; column < columns && index < chunk.length; column++, index++, at++)
          sums[index] = chunk[index]! + scale * update[column]!;
      }
      yield sums;
    }
  }
  return { name: weight.name, shape: weight.shape, chunks };
}

/** {@link withLowRankUpdate} for each matrix of a stack. All three tensors have an additional first axis. */
export function withLowRankUpdates(
  stack: ModelTensor,
  lefts: ModelTensor,
  rights: ModelTensor,
  scale: number,
): StreamedTensor {
  const matrices = Array.from({ length: stack.shape[0]! }, (_, at) => {
    const matrixOf = (tensor: ModelTensor) => {
      const shape = tensor.shape.slice(1);
      return partOf(tensor, at * elementsOf(shape), shape);
    };
    return withLowRankUpdate(matrixOf(stack), matrixOf(lefts), matrixOf(rights), scale);
  });
  return concatenated(stack.name, stack.shape, matrices);
}

/** The values of a tensor from `start` on that fill `shape`. */
export function partOf(tensor: ModelTensor, start: number, shape: readonly number[]): StreamedTensor {
  async function* chunks({ first, end }: ElementRange = { first: 0, end: elementsOf(shape) }) {
    yield* valuesOf(tensor, { first: start + first, end: start + end });
  }
  return { name: tensor.name, shape, chunks };
}

/** The values of `parts` in sequence. */
export function concatenated(name: string, shape: readonly number[], parts: readonly StreamedTensor[]): StreamedTensor {
  async function* chunks(range: ElementRange = { first: 0, end: Infinity }) {
    let start = 0;
    for (const part of parts) {
      const { first, end } = overlap(range, { first: start, end: start + elementsOf(part.shape) });
      if (first < end) yield* part.chunks({ first: first - start, end: end - start });
      start += elementsOf(part.shape);
    }
  }
  return { name, shape, chunks };
}

function multiplyRow(row: Float32Array, matrix: Float32Array, product: Float64Array): void {
  product.fill(0);
  for (let k = 0, from = 0; k < row.length; k++) {
    const factor = row[k]!;
    for (let column = 0; column < product.length; column++) product[column]! += factor * matrix[from++]!;
  }
}

/** Reverses the axes of a matrix, which is held in memory. */
export function transposed(matrix: ModelTensor): StreamedTensor {
  return computed(matrix.name, matrix.shape.toReversed(), async () =>
    transposeMatrix(await loadTensor(matrix), matrix.shape[0]!),
  );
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

/** Grows a table to `count` rows. New rows are the mean of the old ones, as in `resize_token_embeddings`. */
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

/** The values that QLoRA computes with, for a weight in PyTorch's order, `[outputs, inputs]`. */
export function roundedToNf4(weight: ModelTensor): StreamedTensor {
  const whole = wholeRange(weight);
  async function* chunks({ first, end }: ElementRange = whole) {
    const blocksFirst = first - (first % nf4BlockSize);
    const blocksEnd = Math.min(whole.end, Math.ceil(end / nf4BlockSize) * nf4BlockSize);
    const values = new Float32Array(blocksEnd - blocksFirst);
    await readTensor(weight, values, blocksFirst);
    yield dequantizeNf4(quantizeNf4(values), [values.length, 1]).subarray(first - blocksFirst, end - blocksFirst);
  }
  return { name: weight.name, shape: weight.shape, chunks };
}

function computed(name: string, shape: readonly number[], compute: () => Promise<Float32Array>): StreamedTensor {
  // Consecutive ranges share the values, which are freed soon after the last.
  let recent: WeakRef<Float32Array> | undefined;
  async function* chunks(range?: ElementRange) {
    const values = recent?.deref() ?? (await compute());
    recent = new WeakRef(values);
    yield values.subarray(range?.first, range?.end);
  }
  return { name, shape, chunks };
}
