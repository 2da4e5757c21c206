import type { ElementRange } from '../checkpoint/shards.ts';
import { elementsOf } from '../engine/tensor.ts';
import type { StateTensor, TensorSpec } from '../graph/saved-model.ts';

/** A tensor that stays in its file until it is read. */
export interface StreamedTensor extends TensorSpec {
  /** The values in row-major order, or a range of them. Each chunk is valid until the next one is requested. */
  chunks: (range?: ElementRange) => AsyncIterable<Float32Array>;
  /** Known for the tensors of a checkpoint. */
  sha256?: string;
}

export type ModelTensor = StateTensor | StreamedTensor;

/** A tensor of a weights file, with the conversions that {@link readTensor} applies to it. */
export type SourceTensor = ModelTensor & {
  /** The values are stored as [outputs, inputs, window], but `shape` is in the order [window, inputs, outputs]. */
  transposed?: { outputs: number; inputs: number };
  addend?: ModelTensor | undefined;
};

export function valuesOf(
  tensor: ModelTensor,
  range?: ElementRange,
): Iterable<Float32Array> | AsyncIterable<Float32Array> {
  return 'data' in tensor ? [range ? tensor.data.subarray(range.first, range.end) : tensor.data] : tensor.chunks(range);
}

/**
 * Reads a tensor, or the part of it that starts at element `first`, into `target`, with one chunk of temporary memory.
 * Only that part of the file is read, unless the tensor is transposed: each stored row then has some of its values.
 */
export async function readTensor(source: SourceTensor, target: Float32Array, first = 0): Promise<void> {
  if (target.length === 0) return;
  const { transposed, addend, shape } = source;
  const range = { first, end: first + target.length };
  let at = 0;
  for await (const chunk of valuesOf(source, transposed ? undefined : range)) {
    if (transposed === undefined) target.set(chunk, at);
    else scatterTransposed(chunk, at, { ...transposed, elements: elementsOf(shape) }, target, first);
    at += chunk.length;
  }
  if (addend === undefined) return;
  at = 0;
  for await (const chunk of valuesOf(addend, range)) for (const value of chunk) (target[at++] as number) += value;
}

/**
 * @param chunkStart index of the chunk's first element in the stored tensor
 * @param targetStart index of the target's first element in the transposed tensor
 */
function scatterTransposed(
  chunk: Float32Array,
  chunkStart: number,
  { outputs, inputs, elements }: { outputs: number; inputs: number; elements: number },
  target: Float32Array,
  targetStart: number,
): void {
  const columns = elements / outputs;
  const window = columns / inputs;
  for (let start = 0; start < Math.min(columns, chunk.length); start++) {
    const [row, column] = [Math.floor((chunkStart + start) / columns), (chunkStart + start) % columns];
    const to = ((column % window) * inputs + Math.floor(column / window)) * outputs + row - targetStart;
    const end = Math.min(Math.ceil((chunk.length - start) / columns), target.length - to);
    for (let i = Math.max(0, -to); i < end; i++) target[to + i] = chunk[start + i * columns]!;
  }
}
