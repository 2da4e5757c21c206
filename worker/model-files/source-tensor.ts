import type { StateTensor, TensorSpec } from '../graph/saved-model.ts';

/** A tensor that stays in its file until it is read. */
export interface StreamedTensor extends TensorSpec {
  /** The values in row-major order. Each chunk is valid until the next one is requested. */
  chunks: () => AsyncIterable<Float32Array>;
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

export function valuesOf(tensor: ModelTensor): Iterable<Float32Array> | AsyncIterable<Float32Array> {
  return 'data' in tensor ? [tensor.data] : tensor.chunks();
}

/** Reads a tensor into `target`, with one chunk of temporary memory. */
export async function readTensor(source: SourceTensor, target: Float32Array): Promise<void> {
  let at = 0;
  for await (const chunk of valuesOf(source)) {
    if (source.transposed === undefined) target.set(chunk, at);
    else scatterTransposed(chunk, at, source.transposed, target);
    at += chunk.length;
  }
  if (source.addend === undefined) return;
  at = 0;
  for await (const chunk of valuesOf(source.addend)) for (const value of chunk) (target[at++] as number) += value;
}

/** @param first index of the chunk's first element in the stored tensor */
function scatterTransposed(
  chunk: Float32Array,
  first: number,
  { outputs, inputs }: NonNullable<SourceTensor['transposed']>,
  target: Float32Array,
): void {
  const columns = target.length / outputs;
  const window = columns / inputs;
  for (let start = 0; start < Math.min(columns, chunk.length); start++) {
    const [row, column] = [Math.floor((first + start) / columns), (first + start) % columns];
    let to = ((column % window) * inputs + Math.floor(column / window)) * outputs + row;
    for (let from = start; from < chunk.length; from += columns) target[to++] = chunk[from] as number;
  }
}
