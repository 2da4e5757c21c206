import type { ElementRange } from '../checkpoint/shards.ts';
import { elementsOf } from '../engine/tensor.ts';
import type { StateTensor, TensorSpec } from '../graph/saved-model.ts';

/** A tensor that stays in its file until it is read. */
export interface StreamedTensor extends TensorSpec {
  /** The values in row-major order, or a range of them. Each chunk is valid until the next one is requested. */
  chunks: (range?: ElementRange) => AsyncIterable<Float32Array>;
  /** Set if the tensor is read in these units, of which a smaller range would read more than its own values. */
  ranges?: (() => ElementRange[]) | undefined;
  /** Known for the tensors of a checkpoint. */
  sha256?: string;
}

export type ModelTensor = StateTensor | StreamedTensor;

/** A tensor of a weights file, with the conversions that {@link readTensor} applies to it. */
export type SourceTensor = ModelTensor & {
  /** The values are stored as [outputs, inputs, window], but `shape` is in the order [window, inputs, outputs]. */
  transposed?: { outputs: number; inputs: number };
  /** Equal for the weights that start from the same stored values, such as those of a model and its reference. */
  storedAs?: string;
  addend?: ModelTensor | undefined;
  ranges?: StreamedTensor['ranges'];
};

export function valuesOf(
  tensor: ModelTensor,
  range?: ElementRange,
): Iterable<Float32Array> | AsyncIterable<Float32Array> {
  return 'data' in tensor ? [range ? tensor.data.subarray(range.first, range.end) : tensor.data] : tensor.chunks(range);
}

/**
 * Reads a tensor, or its stored values from `first` on, into `target`, with one chunk of temporary memory. A part of a
 * transposed tensor must consist of whole stored rows, and is transposed as if it had no other outputs.
 */
export async function readTensor(source: SourceTensor, target: Float32Array, first = 0): Promise<void> {
  if (target.length === 0) return;
  const { transposed, addend, shape } = source;
  const range = { first, end: first + target.length };
  let at = 0;
  for await (const chunk of valuesOf(source, range)) {
    if (transposed === undefined) target.set(chunk, at);
    else scatterTransposed(chunk, at, transposed.inputs, elementsOf(shape) / transposed.outputs, target);
    at += chunk.length;
  }
  if (addend === undefined) return;
  at = 0;
  for await (const chunk of valuesOf(addend, range)) for (const value of chunk) (target[at++] as number) += value;
}

/**
 * @param chunkStart index of the chunk's first element among the stored values of `target`
 * @param columns the length of a stored row
 */
function scatterTransposed(
  chunk: Float32Array,
  chunkStart: number,
  inputs: number,
  columns: number,
  target: Float32Array,
): void {
  const [outputs, window] = [target.length / columns, columns / inputs];
  for (let start = 0; start < Math.min(columns, chunk.length); start++) {
    const [row, column] = [Math.floor((chunkStart + start) / columns), (chunkStart + start) % columns];
    const to = ((column % window) * inputs + Math.floor(column / window)) * outputs + row;
    const rows = Math.ceil((chunk.length - start) / columns);
    for (let i = 0; i < rows; i++) target[to + i] = chunk[start + i * columns]!;
  }
}
