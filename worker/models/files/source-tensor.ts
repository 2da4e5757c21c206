import type { ElementRange } from '../../checkpoint/shards.ts';
import type { QuantizedMatrix } from '../../engine/quantized-matrix.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { StateTensor, TensorSpec } from '../../graph/saved-model.ts';

/** Fills `target` with the raw bits of bfloat16 values, starting at element `first` of the tensor. */
type ReadBfloat16 = (target: Uint16Array, first: number) => Promise<void>;

/** A tensor that stays in its file until it is read. */
export interface StreamedTensor extends TensorSpec {
  /** Yields the values in row-major order, or only `range`. Each chunk is valid until the next chunk is requested. */
  chunks: ((range?: ElementRange) => AsyncIterable<Float32Array>) & {
    /**
     * A faster way to read a tensor that is stored in bfloat16. It is deliberately a property of `chunks`. If other
     * code replaces `chunks`, this reader disappears too, and so cannot return the old values.
     */
    readBfloat16?: ReadBfloat16;
    /**
     * Set if this tensor was made by transposing each matrix of another tensor. It refers to that original tensor, so
     * that a second transpose can simply return the original values.
     */
    transposeOf?: ModelTensor;
  };
  /** If the tensor is stored in blocks, returns the range of each block. A read always fetches whole blocks. */
  ranges?: (() => ElementRange[]) | undefined;
  /** The name in model.json, if Hayate's name is that of a wrapper around the weight's layer. */
  layersName?: string;
  /** The name that the program has given, if `name` has a number in its place. See `givenNames`. */
  givenName?: string;
  /** Set if Hayate 0.7 has named the weight, and its current name is not known. See former-names.ts. */
  hasFormerName?: true;
  /** Set for a weight of a recurrent layer that was trained with sigmoid gates. */
  hasSigmoidGates?: true;
  /** Set only for the tensors of a checkpoint. */
  sha256?: string;
  /** If the tensor is converted from PyTorch's axis order, returns the original tensor, which is faster to read. */
  inPyTorchOrder?: () => Promise<ModelTensor>;
  /** If the tensor is quantized while it is read from the base model, the matrix that the base model has. */
  unquantized?: StreamedTensor;
  /**
   * Set if reading the tensor may trigger a download of the base model. Rank 0 then reads the tensor on behalf of all
   * ranks, so that the model is downloaded only once.
   */
  isOfBaseModel?: true;
}

/** A tensor of a safetensors file. Reading its `chunks` throws unless its `dtype` is a float of at least 16 bits. */
export interface FileTensor extends StreamedTensor {
  /** The name of the file, without its folder. */
  file: string;
  /** The dtype's name in safetensors, such as `BF16`. */
  dtype: string;
  bytes: number;
  /** Fills `target` with the tensor's stored bytes, starting at byte `offset`. */
  readBytes: (target: Uint8Array, offset: number) => Promise<void>;
  /** Set if the tensor is stored as quantized codes and scales. `chunks` then works, but `readBytes` does not. */
  quantized?: { format: 'fp8' | 'mxfp4'; codes: FileTensor; scales: FileTensor };
}

export type ModelTensor = StateTensor | StreamedTensor;

/** A tensor of a weights file, with the conversions that are applied to it while it is loaded. */
export type SourceTensor = ModelTensor & {
  /** The values are stored as [outputs, inputs, window], but `shape` is in the order [window, inputs, outputs]. */
  transposed?: { outputs: number; inputs: number };
  /** Set if the training state stores this matrix quantized. */
  quantizedAs?: QuantizedMatrix | undefined;
  /** Tensors with the same `storedAs`, such as tied weights, have the same stored values and are read only once. */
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

/** Fills `target` with the tensor's values, starting at element `first`. Needs temporary memory for one chunk. */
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
