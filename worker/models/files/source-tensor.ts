import type { ElementRange } from '../../checkpoint/shards.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { StateTensor, TensorSpec } from '../../graph/saved-model.ts';

/** Copies the bits of bfloat16 values from element `first` on. */
type ReadBfloat16 = (target: Uint16Array, first: number) => Promise<void>;

/** A tensor that stays in its file until it is read. */
export interface StreamedTensor extends TensorSpec {
  /** The values in row-major order, or a range of them. Each chunk is valid until the next one is requested. */
  chunks: ((range?: ElementRange) => AsyncIterable<Float32Array>) & {
    /** A fast path for bfloat16 files. It is attached to `chunks`, so that replacing `chunks` also drops it. */
    readBfloat16?: ReadBfloat16;
    /** Set if these values are a transposed stack of matrices: the original stack, which saves transposing back. */
    transposeOf?: ModelTensor;
  };
  /** Set if the tensor is stored in blocks: returns their ranges. A read always fetches whole blocks. */
  ranges?: (() => ElementRange[]) | undefined;
  /** Known for the tensors of a checkpoint. */
  sha256?: string;
  /** Set if the tensor is converted from PyTorch's axis order: returns the unconverted tensor, which reads faster. */
  inPyTorchOrder?: () => Promise<ModelTensor>;
  /** Set if reading the tensor may download the base model. One rank should then read the tensor for all ranks. */
  isOfBaseModel?: true;
}

/** A tensor of a safetensors file. Reading its `chunks` throws unless its `dtype` is a float of at least 16 bits. */
export interface FileTensor extends StreamedTensor {
  /** The name of the file, without its folder. */
  file: string;
  /** The dtype's name in safetensors, such as `BF16`. */
  dtype: string;
  bytes: number;
  /** Fills `target` with the stored bytes of the tensor from `offset` on. */
  readBytes: (target: Uint8Array, offset: number) => Promise<void>;
  /** Set if the files store this tensor as codes and scales. The tensor then has values, but no bytes of its own. */
  quantized?: { format: 'fp8' | 'mxfp4'; codes: FileTensor; scales: FileTensor };
}

export type ModelTensor = StateTensor | StreamedTensor;

/** A tensor of a weights file, with the conversions that are applied to it while it is loaded. */
export type SourceTensor = ModelTensor & {
  /** The values are stored as [outputs, inputs, window], but `shape` is in the order [window, inputs, outputs]. */
  transposed?: { outputs: number; inputs: number };
  /** The state holds this matrix in NF4. */
  isQuantized?: boolean;
  /** Identifies the stored values. Weights with the same id, as in DPO's policy and reference, are read only once. */
  storedAs?: string;
  addend?: ModelTensor | undefined;
  ranges?: StreamedTensor['ranges'];
  isOfBaseModel?: true;
};

export function valuesOf(
  tensor: ModelTensor,
  range?: ElementRange,
): Iterable<Float32Array> | AsyncIterable<Float32Array> {
  return 'data' in tensor ? [range ? tensor.data.subarray(range.first, range.end) : tensor.data] : tensor.chunks(range);
}

/** The fast path that reads a tensor as bfloat16. Undefined if the tensor is not stored in bfloat16. */
export function bfloat16ReaderOf(source: SourceTensor): ReadBfloat16 | undefined {
  return 'data' in source || source.addend !== undefined ? undefined : source.chunks.readBfloat16;
}

/** Reads the stored values of a tensor from `first` on into `target`, with one chunk of temporary memory. */
export async function readTensor(source: SourceTensor, target: Float32Array, first = 0): Promise<void> {
  if (target.length === 0) return;
  const { addend } = source;
  const range = { first, end: first + target.length };
  let at = 0;
  for await (const chunk of valuesOf(source, range)) {
    target.set(chunk, at);
    at += chunk.length;
  }
  if (addend === undefined) return;
  at = 0;
  for await (const chunk of valuesOf(addend, range)) for (const value of chunk) (target[at++] as number) += value;
}

export async function loadTensor(tensor: ModelTensor): Promise<Float32Array> {
  const values = new Float32Array(elementsOf(tensor.shape));
  await readTensor(tensor, values);
  return values;
}
