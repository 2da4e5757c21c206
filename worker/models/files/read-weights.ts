import { basename } from 'node:path';
import { fileURLToPath } from 'node:url';
import { redactUrls } from '@hayate/crds/redact.ts';
import { z } from 'zod';
import { decodeLayout } from '../../checkpoint/format.ts';
import { openFrozen } from '../../checkpoint/frozen.ts';
import { isOfFormat1 } from '../../checkpoint/migration.ts';
import type { ElementRange } from '../../checkpoint/shards.ts';
import { chunkBytes, withoutSlots } from '../../checkpoint/state-buffer.ts';
import { mapInOrder } from '../../checkpoint/tasks/pool.ts';
import { openTensors } from '../../checkpoint/tensor-file.ts';
import { widenBfloat16 } from '../../engine/host-kernels.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { ProgramError } from '../../errors/program-error.ts';
import { formatBytes } from '../../format.ts';
import type { SavedModel, TensorSpec } from '../../graph/saved-model.ts';
import { givenNames, placeWeights } from '../../graph/weight-names.ts';
import { parseBoundedJson } from '../../io/json.ts';
import { resolveLocation } from '../../io/storage/location.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import { concatenate, type ReadableFile, readBytes } from '../../io/storage/readable-file.ts';
import { StorageError } from '../../io/storage/storage-error.ts';
import { withCurrentNames } from './former-names.ts';
import { baseOf, type OpenBase, streamed } from './read-model.ts';
import type { FileTensor, StreamedTensor } from './source-tensor.ts';
import { isHttp, ModelFiles } from './weights-file.ts';

const manifestEntry = z.object({
  name: z.string(),
  shape: z.array(z.int().min(0)),
  dtype: z.enum(['float32', 'int32', 'bool', 'complex64']),
  quantization: z
    .object({ dtype: z.enum(['uint8', 'uint16', 'float16']), scale: z.number().default(1), min: z.number().default(0) })
    .optional(),
});

/**
 * Maps model.json dtypes to safetensors dtypes. int32, bool and complex64 values are skipped, and only their size
 * matters. These dtypes are therefore mapped to any type of the same size.
 */
const manifestTypes = {
  float32: 'F32',
  int32: 'F32',
  bool: 'U8',
  complex64: 'F64',
  uint8: 'U8',
  uint16: 'U16',
  float16: 'F16',
} as const;

const modelJson = z.object({
  generatedBy: z.unknown().optional(),
  weightNaming: z.unknown().optional(),
  modelTopology: z.unknown(),
  weightsManifest: z.array(
    z.object({
      paths: z.array(z.string()),
      weights: z.array(manifestEntry),
    }),
  ),
});

/** The index of a sharded safetensors model, which maps each weight to its file. */
const shardIndex = z.object({ weight_map: z.record(z.string(), z.string()) });

/** Returns the file names in a safetensors index, sorted as in transformers. Undefined if `json` is not an index. */
export function shardNamesOf(json: unknown): string[] | undefined {
  const index = shardIndex.safeParse(json).data;
  return index && [...new Set(Object.values(index.weight_map))].sort();
}

const safetensorsEntry = z.object({
  dtype: z.string(),
  shape: z.array(z.int().min(0)),
  data_offsets: z.tuple([z.int().min(0), z.int().min(0)]),
});

const floatTypes = ['F32', 'F64', 'F16', 'BF16'] as const;
type FloatType = (typeof floatTypes)[number];

export const isFloatType = (dtype: string): dtype is FloatType => floatTypes.includes(dtype as FloatType);

/** The safetensors format limits its header to this size. */
const maxHeaderBytes = 100_000_000;
const maxManifestBytes = 32 << 20;
/** Limits memory use. Otherwise a malicious index could list one file with a huge header under many shard names. */
const maxTensors = 200_000;
/** Headers are read concurrently, because each takes two round trips on the Hub or in S3. */
const concurrentHeaders = 4;

/**
 * Opens all float weights from a model.json, a safetensors file or a model.safetensors.index.json. Layer names that
 * TensorFlow.js has generated differ between processes, so they are replaced by stable names such as `dense2/kernel`.
 * @param source a URL, or a path relative to `directory`
 * @param openBase opens the base model, if a checkpoint refers to one instead of storing its frozen weights
 * @throws ProgramError if the source cannot be read or parsed
 */
export async function readWeights(source: string, directory: string, openBase?: OpenBase): Promise<StreamedTensor[]> {
  let location = source;
  try {
    if (!isHttp(source))
      location = source.startsWith('file:') ? fileURLToPath(source) : resolveLocation(directory, source);
    const files = new ModelFiles(location);
    if (!(isHttp(location) ? new URL(location).pathname : location).endsWith('.json'))
      return withoutSlots(await openSafetensors(files, location, openBase));
    const json = await readManifest(files, location);
    const names = shardNamesOf(json);
    if (names === undefined) return await openLayersModel(files, json);
    const shards = new Set(names.map((name) => files.sibling(name)));
    return await readShards(shards, (shard) => openSafetensors(files, shard));
  } catch (cause) {
    throw weightsError(location, cause);
  }
}

async function readManifest(files: ModelFiles, location: string): Promise<unknown> {
  const manifest = await files.open(location);
  if (manifest.bytes > maxManifestBytes) throw new Error(`it is larger than ${formatBytes(maxManifestBytes)}`);
  return parseBoundedJson((await readBytes(manifest)).toString('utf8'));
}

/** Opens the shards and returns all their tensors in one list. Throws ProgramError above `maxTensors` tensors. */
export async function readShards<Tensor>(
  shards: Iterable<string>,
  open: (shard: string) => Promise<Tensor[]>,
): Promise<Tensor[]> {
  const tensors: Tensor[] = [];
  for await (const ofShard of mapInOrder(shards, concurrentHeaders, open)) {
    for (const tensor of ofShard) tensors.push(tensor);
    if (tensors.length > maxTensors)
      throw new ProgramError('badWeights', `the shards have more than ${maxTensors} tensors`);
  }
  return tensors;
}

/** A file has a weight that is NaN or infinite. The message names the file and the weight. */
export class NonFiniteWeightError extends ProgramError {}

/** Wraps a read error in a ProgramError. A storage outage stays a StorageError, because a restart may succeed. */
export function weightsError(source: string, cause: unknown): Error {
  if (cause instanceof StorageError && cause.code !== 'unusable') return cause;
  if (cause instanceof NonFiniteWeightError) return cause;
  const why = cause instanceof z.ZodError ? 'it is neither a model.json nor a safetensors file' : messageOf(cause);
  return new ProgramError('badWeights', redactUrls(`initialWeights cannot be read from ${source}: ${why}`), { cause });
}

async function openLayersModel(files: ModelFiles, json: unknown): Promise<StreamedTensor[]> {
  const { generatedBy, weightNaming, modelTopology, weightsManifest } = modelJson.parse(json);
  const found: StreamedTensor[] = [];
  for (const { paths, weights } of weightsManifest) {
    const file = concatenate(await Array.fromAsync(paths, (name) => files.open(files.sibling(name))));
    let offset = 0;
    for (const { dtype, quantization, ...spec } of weights) {
      const type = manifestTypes[quantization?.dtype ?? dtype];
      const values = { type, offset, elements: elementsOf(spec.shape), quantization };
      if (dtype === 'float32') found.push(tensorIn(file, spec, values));
      offset += storedBytes(values);
    }
  }
  const placed = placeWeights(
    modelTopology,
    found.map(({ name }) => name),
  );
  const hasFormerNames = generatedBy === 'Hayate' && weightNaming === undefined;
  return found.map((tensor, at) => {
    const { name, givenName, isWrapped, hasSigmoidGates } = placed[at]!;
    return {
      ...tensor,
      name,
      ...(givenName && { givenName }),
      ...(isWrapped && { layersName: tensor.name }),
      ...(hasFormerNames && !isWrapped && { hasFormerName: true }),
      ...(hasSigmoidGates && { hasSigmoidGates }),
    };
  });
}

/** Reads the model.json that Hayate has exported beside a model.safetensors, in the same order. */
async function modelBeside(files: ModelFiles, tensors: readonly TensorSpec[], naming: unknown) {
  // Only a name with a number can stand for another name.
  if (!tensors.some(({ name }) => /\d\/|_2$/.test(name))) return undefined;
  const json = await readManifest(files, files.sibling('model.json')).catch((error: unknown) => {
    if (error instanceof StorageError && error.code !== 'unusable') throw error;
  });
  const { modelTopology, weightsManifest = [], weightNaming } = modelJson.safeParse(json).data ?? {};
  const listed = weightsManifest.flatMap(({ weights }) => weights);
  const shapesOf = (specs: readonly TensorSpec[]) => JSON.stringify(specs.map(({ shape }) => shape));
  if ((weightNaming === undefined) !== (naming === undefined) || shapesOf(listed) !== shapesOf(tensors))
    return undefined;
  const topology = modelTopology as SavedModel['topology'];
  return { topology, weights: tensors.map(({ name }, at) => ({ name, layersName: listed[at]!.name })) };
}

/** All tensors of a safetensors file, and its header. Throws if the file is malformed. */
export async function parseSafetensors(
  file: ReadableFile,
  fileName: string,
): Promise<{ header: Buffer; metadata: unknown; tensors: FileTensor[] }> {
  const headerEnd = file.bytes < 8 ? Infinity : 8 + Number((await readBytes(file, 0, 8)).readBigUInt64LE(0));
  if (headerEnd > Math.min(file.bytes, maxHeaderBytes)) {
    const advice =
      'export a PyTorch model with safetensors.torch.save_file, or a Keras model with tensorflowjs_converter';
    throw new Error(`it is truncated or not a safetensors file; ${advice}`);
  }
  const header = await readBytes(file, 0, headerEnd);
  const { __metadata__: metadata, ...entries } = z
    .record(z.string(), z.unknown())
    .parse(parseBoundedJson(header.toString('utf8', 8)));
  let declaredBytes = 0;
  const tensors = Object.entries(entries).map(([name, entry]): FileTensor => {
    const { dtype, shape, data_offsets: offsets } = safetensorsEntry.parse(entry);
    const offset = headerEnd + offsets[0];
    const bytes = offsets[1] - offsets[0];
    const values = isFloatType(dtype) ? { type: dtype, offset, elements: elementsOf(shape) } : undefined;
    const byteCount = /^(U8|F8_)/.test(dtype) ? elementsOf(shape) : bytes;
    if (bytes < 0 || bytes !== (values === undefined ? byteCount : storedBytes(values)))
      throw new Error(`the size of ${name} does not match its shape`);
    if (offset + bytes > file.bytes) throw new Error(`it is truncated in tensor ${name}`);
    declaredBytes += bytes;
    if (declaredBytes > file.bytes - headerEnd) throw new Error('its tensors overlap');
    const readStored = (target: Uint8Array, first: number) => readExactly(file, offset + first, target);
    const chunks = values ? tensorIn(file, { name, shape }, values).chunks : unreadableChunks(`${name} is ${dtype}`);
    return { name, shape, chunks, file: fileName, dtype, bytes, readBytes: readStored };
  });
  return { header, metadata, tensors };
}

function withGivenNames(tensors: readonly StreamedTensor[], names: Record<string, string> = {}): StreamedTensor[] {
  return tensors.map((tensor) =>
    Object.hasOwn(names, tensor.name) ? { ...tensor, givenName: names[tensor.name]! } : tensor,
  );
}

async function openSafetensors(files: ModelFiles, location: string, openBase?: OpenBase): Promise<StreamedTensor[]> {
  const file = await files.open(location);
  const { header, metadata, tensors } = await parseSafetensors(file, basename(location));
  const checkpoint = decodeLayout(header);
  if ('isOtherFormat' in checkpoint) throw new Error(checkpoint.reason);
  const { format, weightNaming, givenNames: listed } = (metadata ?? {}) as Record<string, string | undefined>;
  if (format === 'hayate') {
    if (listed !== undefined)
      return withGivenNames(tensors, z.record(z.string(), z.string()).parse(parseBoundedJson(listed)));
    const model = await modelBeside(files, tensors, weightNaming);
    const named = withGivenNames(tensors, model && givenNames(model));
    return weightNaming === undefined ? withCurrentNames(named, model) : named;
  }
  // Skip integer tensors. In a PyTorch state dict they are counters and indices, and not weights.
  if (!checkpoint.ok) return tensors.filter(({ dtype }) => isFloatType(dtype));
  if (isHttp(location) && (checkpoint.value.frozen.length > 0 || checkpoint.value.shards))
    throw new Error('its frozen weights or shards are in another file; use the output of hayate export');
  const frozen = await openFrozen(location, checkpoint.value, defaultStorage);
  if (!frozen.ok) throw new Error(`${frozen.reason}; use the output of hayate export`);
  const stored = [...openTensors({ ...file, path: location }, checkpoint.value, defaultStorage), ...frozen.value];
  // A checkpoint can name the folder of its base model. If the checkpoint comes from a URL, do not open that folder.
  // Otherwise the server could make the job read any folder.
  const base = baseOf(location, checkpoint.value, defaultStorage, isHttp(location) ? undefined : openBase);
  const { model } = checkpoint.value;
  const own = withGivenNames(
    withoutSlots(stored).map((tensor) => streamed(location, tensor)),
    model && givenNames(model),
  );
  const named = isOfFormat1(checkpoint.value) ? withCurrentNames(own, model) : own;
  return [...named, ...(base?.tensors ?? [])];
}

function tensorIn(file: ReadableFile, spec: TensorSpec, values: StoredValues): StreamedTensor {
  if (!(values.offset + storedBytes(values) <= file.bytes)) throw new Error(`it is truncated in tensor ${spec.name}`);
  const chunks: StreamedTensor['chunks'] = (range) => floatChunks(file, values, range);
  if (values.type === 'BF16')
    chunks.readBfloat16 = (target, first) => readExactly(file, values.offset + 2 * first, target);
  return { ...spec, chunks };
}

async function readExactly(file: ReadableFile, start: number, target: Uint8Array | Uint16Array): Promise<void> {
  const bytes = new Uint8Array(target.buffer, target.byteOffset, target.byteLength);
  for (let done = 0; done < bytes.length; done += chunkBytes) {
    const part = bytes.subarray(done, done + chunkBytes);
    if ((await file.read(start + done, part)) < part.length) throw new Error('it is truncated');
  }
}

/** Returns a `chunks` function that throws `reason`, for a tensor whose values cannot be read as floats. */
export function unreadableChunks(reason: string): StreamedTensor['chunks'] {
  return () => {
    throw new Error(reason);
  };
}

/** Presents a tensor that is not stored in any file as a FileTensor. The result's `readBytes` always rejects. */
export function withoutFile(tensor: StreamedTensor, file = '', dtype = 'F32'): FileTensor {
  const readStored = () => Promise.reject(new Error(`the bytes of ${tensor.name} are not at hand`));
  return { ...tensor, file, dtype, bytes: 0, readBytes: readStored };
}

function messageOf(error: unknown): string {
  const { message, cause } = error as Error;
  return cause instanceof Error ? `${message}, ${cause.message}` : (message ?? String(error));
}

const storedArrays = {
  F32: Float32Array,
  F64: Float64Array,
  F16: Float16Array,
  BF16: Uint16Array,
  U8: Uint8Array,
  U16: Uint16Array,
};

type StoredType = keyof typeof storedArrays;

interface StoredValues {
  type: StoredType;
  /** In bytes. */
  offset: number;
  elements: number;
  /** A stored integer q stands for q × scale + min. */
  quantization?: { scale: number; min: number } | undefined;
}

function storedBytes({ type, elements }: StoredValues): number {
  return elements * storedArrays[type].BYTES_PER_ELEMENT;
}

/** A chunk of 256 KiB stays in the CPU's cache between its conversion and its use. */
const floatsPerChunk = 2 ** 16;
/** Read buffers are reused, since allocating them triggers full garbage collections that take as long as reading. */
const spareBuffers: WeakRef<ArrayBuffer>[] = [];

/** Reads values and converts them to float32. All chunks share one buffer. Throws if the file ends early. */
async function* floatChunks(
  file: ReadableFile,
  values: StoredValues,
  range?: ElementRange,
): AsyncGenerator<Float32Array> {
  const { type, quantization } = values;
  const { first = 0, end = values.elements } = range ?? {};
  const offset = values.offset + storedBytes({ ...values, elements: first });
  const elements = end - first;
  const buffer = spareBuffers.pop()?.deref() ?? new ArrayBuffer(chunkBytes);
  using _ = { [Symbol.dispose]: () => void spareBuffers.push(new WeakRef(buffer)) };
  const capacity = chunkBytes / Math.max(4, storedArrays[type].BYTES_PER_ELEMENT);
  const stored = new storedArrays[type](buffer, 0, Math.min(elements, capacity));
  const floats = new Float32Array(Math.min(elements, floatsPerChunk));
  for (let at = 0; at < elements; at += stored.length) {
    const length = Math.min(stored.length, elements - at);
    const bytes = new Uint8Array(stored.buffer, 0, length * stored.BYTES_PER_ELEMENT);
    await readExactly(file, offset + at * stored.BYTES_PER_ELEMENT, bytes);
    for (let from = 0; from < length; from += floats.length) {
      const part = stored.subarray(from, Math.min(length, from + floats.length));
      if (type === 'BF16') widenBfloat16(part as Uint16Array, floats);
      else floats.set(part);
      if (quantization !== undefined) dequantize(floats, quantization.scale, quantization.min);
      yield floats.subarray(0, part.length);
    }
  }
}

function dequantize(values: Float32Array, scale: number, min: number): void {
  for (let i = 0; i < values.length; i++) values[i] = (values[i] as number) * scale + min;
}
