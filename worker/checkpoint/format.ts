import { createHash } from 'node:crypto';
import { z } from 'zod';
import { textOf } from '../errors/program-error.ts';
import { type ModelMetadata, type SavedModel, type TensorSpec, weightNaming } from '../graph/saved-model.ts';
import { parseBoundedJson } from '../io/json.ts';
import type { PretrainedInfo } from '../program/pretrained.ts';
import { earlyStopping } from '../program/validation/early-stopping.ts';
import { type History, historySchema, roundHistory } from './history.ts';
import { identitySchema, type JobIdentity } from './identity.ts';
import { replicated } from './shards.ts';
import { counters, countersOf, type TrainingState } from './state.ts';
import { blockBytes, byteChunks, totalBytes } from './state-buffer.ts';

/*
 * A checkpoint is a safetensors file (https://huggingface.co/docs/safetensors): an 8-byte little-endian header length,
 * a space-padded JSON header, and the contiguous tensor data. Python can read it with
 * safetensors.torch.load_file('step-100.safetensors'). The header's metadata has these keys:
 * - `sha256`: a digest of the length and the header.
 * - `formatVersion`: see {@link formatVersion}.
 * - `hayate`: JSON with the non-tensor state that is needed to resume.
 *
 * The main checkpoint file stores the replicated tensors and only lists the sharded tensors. Each shard has its own
 * file in the same format. That file stores one shard of each tensor, as a vector.
 */
const headerPrefix = '{"__metadata__":{"sha256":"';
/**
 * The version of the format. Raise it with any change to `hayate` that an earlier release would misread.
 * {@link decodeLayout} must then convert the earlier versions, and test/saved-files needs files of the new one. No
 * version may change how `sha256` is placed or computed, because that digest tells a checkpoint of another version from
 * a corrupt file.
 */
export const formatVersion = '2';
/** Format 1 lacks only the key `model.weightNaming`. A job that resumes from it may need migration.ts. */
const readableVersions: readonly unknown[] = ['1', formatVersion];
const lengthBytes = 8;
const digestEnd = lengthBytes + headerPrefix.length + 64;
/** Bytes needed to identify a checkpoint and read its header length. */
export const prefixBytes = digestEnd;
const alignment = 64;
const maxHeaderBytes = 64 << 20;
/** Parses JSON with a limit on the number of values, because a checkpoint in `initialWeights` may be untrusted. */
const parse = (json: string) => parseBoundedJson(json, 2_000_000);

const digestText = z.string().regex(/^[0-9a-f]{64}$/);
const name = z.string().min(1).max(1024);
const shape = z.array(z.int().min(0)).max(16);
/** The concatenated SHA-256 digests of a tensor's blocks. For a sharded tensor, the value is {@link shardedDigest}. */
const blockDigests = z.string().regex(/^[0-9a-f]*$/);
/** Matches a shard file's name. The regex group captures the checkpoint's base name, such as `step-100`. */
export const shardFilePattern = /^([\w-]{1,64})\.shard-\d+-of-\d+\.[0-9a-f]{12}\.safetensors$/;
const shardFile = z.strictObject({ name: z.string().regex(shardFilePattern), sha256: digestText });
/** A shard file's name and {@link shardDigest}. The shard file is in the same directory as the main checkpoint file. */
export type ShardFile = z.output<typeof shardFile>;
const metadataSchema = z.strictObject({
  jobUid: z.string().min(1).max(256),
  ...counters.shape,
  /** Absent in shard files and in the file of frozen weights. */
  identity: identitySchema.optional(),
  earlyStopping: earlyStopping.optional(),
  /** The tensors of the training state, in file order. `shape` is set only for sharded tensors. */
  state: z.array(z.strictObject({ name, sha256: blockDigests, shape: shape.optional() })).max(100_000),
  shards: z.array(shardFile).max(100_000).optional(),
  /** The frozen weights. Their data is stored only once per job, in a separate file. See frozen.ts. */
  frozen: z.array(z.strictObject({ name, shape, sha256: blockDigests })).max(100_000),
  /** The frozen weights that are not stored, since they come from `identity.baseFiles`. */
  referenced: z.array(z.strictObject({ name, shape })).max(100_000),
  model: z
    .strictObject({
      topology: z.record(z.string(), z.unknown()),
      weights: z.array(z.strictObject({ name, layersName: name })).max(100_000),
      weightNaming: z.literal(weightNaming).optional(),
      /** Only release 0.9 has written this field, and nothing reads it. */
      hasScoreScale: z.literal(true).optional(),
      metadata: z.custom<ModelMetadata>((value) => typeof value === 'object' && value !== null).optional(),
      pretrained: z.custom<PretrainedInfo>((value) => typeof value === 'object' && value !== null).optional(),
    })
    .optional(),
  /** If the history is unreadable, it is dropped. The weights can then still be loaded. */
  history: historySchema.optional().catch(undefined),
});
type Metadata = z.output<typeof metadataSchema>;
type Header = { __metadata__: { formatVersion?: string; hayate: string } };

const tensorSchema = z.strictObject({
  dtype: z.literal('F32'),
  shape,
  data_offsets: z.tuple([z.int().min(0), z.int().min(0)]),
});

export interface TensorEntry extends TensorSpec {
  sha256: string;
  /** The tensor's position in the file, in bytes. Undefined if the tensor is sharded. */
  offset: number | undefined;
}

export interface Layout extends Omit<Metadata, 'state' | 'frozen' | 'referenced'> {
  tensors: readonly TensorEntry[];
  frozen: readonly (TensorSpec & { sha256: string })[];
  referenced: readonly TensorSpec[];
  totalBytes: number;
}

export type Decoded<T> = { ok: true; value: T } | { ok: false; reason: string };

/** A checkpoint whose header is intact, but which this version of Hayate cannot read. */
interface OtherFormat {
  ok: false;
  reason: string;
  isOtherFormat: true;
}

interface CheckpointExtras {
  identity?: JobIdentity | undefined;
  model?: SavedModel | undefined;
  history?: History | undefined;
  /** Required if the state has sharded tensors. */
  shards?: readonly ShardFile[] | undefined;
  referenced?: Layout['referenced'] | undefined;
}

export function shardDigest(tensors: readonly TensorSpec[], digests: readonly string[]): string {
  const text = JSON.stringify(tensors.map(({ name }, at) => [name, digests[at]]));
  return createHash('sha256').update(text).digest('hex');
}

/** Combines the digests of all shard files into one digest, which serves as the digest of every sharded tensor. */
export function shardedDigest(shardDigests: readonly string[]): string {
  return createHash('sha256').update(shardDigests.join()).digest('hex');
}

/**
 * Serializes a state into chunks to be written in order. The chunks alias the tensor memory.
 * @param digests the digests of the tensors, followed by the digests of the frozen weights
 */
export function encodeCheckpoint(
  jobUid: string,
  state: TrainingState,
  digests: readonly string[],
  { identity, model, history, shards, referenced = [] }: CheckpointExtras = {},
): Uint8Array[] {
  const { tensors, frozen = [] } = state;
  const info: Metadata = {
    jobUid,
    ...countersOf(state),
    identity: identity && identitySchema.parse(identity),
    earlyStopping: state.earlyStopping,
    state: tensors.map(({ name, shape, shard }, at) => ({
      name,
      sha256: digests[at] ?? '',
      ...(shard && { shape: [...shape] }),
    })),
    ...(shards && { shards: [...shards] }),
    frozen: frozen.map(({ name, shape }, at) => ({
      name,
      shape: [...shape],
      sha256: digests[tensors.length + at] ?? '',
    })),
    referenced: referenced.map(({ name, shape }) => ({ name, shape: [...shape] })),
    ...(model && { model: storedModel(model) }),
    ...(history && { history: roundHistory(history) }),
  };
  const header = checkpointHeader(replicated(tensors), info);
  return [header, ...replicated(tensors).flatMap(({ data }) => byteChunks(data))];
}

function storedModel(saved: SavedModel): Metadata['model'] {
  const { loading: _, ...model } = saved;
  return { ...model, weights: [...model.weights] };
}

/** Returns a copy of a checkpoint header in which the digests of the frozen weights are replaced by `digests`. */
export function withFrozenDigests(header: Buffer, layout: Layout, digests: ReadonlyMap<string, string>): Buffer {
  const { __metadata__: metadata } = parse(header.toString('utf8', lengthBytes)) as Header;
  const info = parse(metadata.hayate) as Metadata;
  const frozen = info.frozen.map((each) => ({ ...each, sha256: digests.get(each.name) ?? each.sha256 }));
  const stored = layout.tensors.filter(({ offset }) => offset !== undefined);
  return checkpointHeader(stored, { ...info, frozen });
}

function checkpointHeader(tensors: readonly TensorSpec[], info: Metadata): Buffer {
  const header = safetensorsHeader(tensors, { sha256: '0'.repeat(64), formatVersion, hayate: JSON.stringify(info) });
  header.write(headerDigest(header), lengthBytes + headerPrefix.length, 'latin1');
  return header;
}

/**
 * Encodes the length prefix and header of a safetensors file that stores `tensors` contiguously. `storedType` defaults
 * to F32. If the type is neither F32 nor a 16-bit type, `storedBytes` is required.
 */
export function safetensorsHeader(
  tensors: readonly (TensorSpec & { storedType?: string; storedBytes?: number })[],
  metadata: Readonly<Record<string, string>>,
): Buffer<ArrayBuffer> {
  let end = 0;
  const entries = tensors.map((tensor) => {
    const { storedType: dtype = 'F32' } = tensor;
    const start = end;
    end += tensor.storedBytes ?? totalBytes([tensor]) / (dtype === 'F32' ? 1 : 2);
    return `,${JSON.stringify(tensor.name)}:${JSON.stringify({ dtype, shape: tensor.shape, data_offsets: [start, end] })}`;
  });
  const json = Buffer.from(`{"__metadata__":${JSON.stringify(metadata)}${entries.join('')}}`);
  const header = Buffer.alloc(Math.ceil((lengthBytes + json.length) / alignment) * alignment, ' ');
  header.writeBigUInt64LE(BigInt(header.length - lengthBytes), 0);
  json.copy(header, lengthBytes);
  return header;
}

/**
 * Reads the header length from `prefix`, the first bytes of a file. Returns how many bytes of the file {@link
 * decodeLayout} needs, or 0 if the file is not a checkpoint.
 */
export function headBytes(prefix: Uint8Array): number {
  if (prefix.length < prefixBytes) return 0;
  const bytes = Buffer.from(prefix.buffer, prefix.byteOffset, prefixBytes);
  const header = bytes.readBigUInt64LE(0);
  if (header > maxHeaderBytes || bytes.toString('latin1', lengthBytes, digestEnd - 64) !== headerPrefix) return 0;
  return lengthBytes + Number(header);
}

/** Decodes a checkpoint header. `bytes` is the whole file or a prefix of it. */
export function decodeLayout(bytes: Uint8Array): Decoded<Layout> | OtherFormat {
  if (bytes.length < prefixBytes) return invalid(`truncated: it has only ${bytes.length} bytes`);
  const headerEnd = headBytes(bytes);
  if (headerEnd < prefixBytes) return invalid('not a checkpoint');
  if (bytes.length < headerEnd) return invalid('truncated in its header');
  const header = Buffer.from(bytes.subarray(0, headerEnd));
  const digest = header.toString('latin1', digestEnd - 64, digestEnd);
  if (headerDigest(header) !== digest) return invalid('checksum mismatch in its header');
  // The digest proves that the header is as it was written. So whatever fails from here on is no damage.
  try {
    const { __metadata__: metadata, ...tensors } = parse(header.toString('utf8', lengthBytes)) as Header;
    if (!readableVersions.includes(metadata.formatVersion)) {
      const found = textOf(metadata.formatVersion);
      return otherFormat(`the checkpoint has format version ${found}, but this Hayate reads up to '${formatVersion}'`);
    }
    const info = metadataSchema.parse(parse(metadata.hayate));
    if (info.referenced.length > 0 && info.identity?.baseFiles === undefined) throw new RangeError('it names no files');
    return { ok: true, value: buildLayout(info, new Map(Object.entries(tensors)), headerEnd) };
  } catch {
    return otherFormat('the checkpoint is intact, but its header has a form that this Hayate does not know');
  }
}

function otherFormat(problem: string): OtherFormat {
  const advice = 'resume or export it with the version that wrote it; a new job can start from the exported model';
  return { ok: false, reason: `${problem}; ${advice}`, isOtherFormat: true };
}

/** Throws if the header is inconsistent. */
function buildLayout(info: Metadata, entries: ReadonlyMap<string, unknown>, headerEnd: number) {
  let end = 0;
  const locate = ({ name, sha256, shape: shardedShape }: Metadata['state'][number]): TensorEntry => {
    if (shardedShape !== undefined) {
      if (!info.shards?.length || !Number.isSafeInteger(totalBytes([{ name, shape: shardedShape }])))
        throw new RangeError(`${name} has invalid shards`);
      return { name, shape: shardedShape, sha256, offset: undefined };
    }
    const { shape, data_offsets: offsets } = tensorSchema.parse(entries.get(name));
    const bytes = totalBytes([{ name, shape }]);
    if (offsets[0] !== end || offsets[1] !== end + bytes || !Number.isSafeInteger(end + bytes)) {
      throw new RangeError(`${name} has invalid data offsets`);
    }
    if (sha256.length !== 64 * Math.ceil(bytes / blockBytes)) throw new RangeError(`${name} has invalid checksums`);
    end += bytes;
    return { name, shape, sha256, offset: headerEnd + offsets[0] };
  };
  const { state, ...others } = info;
  const tensors = state.map(locate);
  return { ...others, tensors, totalBytes: headerEnd + end };
}

/** sha256 of the length prefix and header, with the digest field zeroed. */
function headerDigest(header: Buffer): string {
  const hash = createHash('sha256').update(header.subarray(0, digestEnd - 64));
  return hash.update('0'.repeat(64)).update(header.subarray(digestEnd)).digest('hex');
}

function invalid(reason: string): { ok: false; reason: string } {
  return { ok: false, reason };
}
