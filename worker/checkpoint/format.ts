import { createHash } from 'node:crypto';
import { z } from 'zod';
import type { SavedModel, StateTensor } from '../graph/saved-model.ts';
import type { SourceFile } from '../program/source-files.ts';
import { type EarlyStoppingState, earlyStopping } from '../validation/early-stopping.ts';
import { type Convolutions, convolutions } from './convolutions.ts';
import { type History, historySchema, rounded } from './history.ts';
import type { TrainingState } from './state.ts';

/*
 * A checkpoint is a safetensors file (https://huggingface.co/docs/safetensors): length of the header in 8 bytes, little-endian; the header,
 * JSON padded with spaces; all tensors without gaps. So Python reads it, too: safetensors.torch.load_file('step-100.safetensors').
 * Among the metadata are `sha256`, a digest of length and header, and `hayate`, JSON with what a resumed training needs besides tensors.
 */
const opening = '{"__metadata__":{"sha256":"';
const lengthBytes = 8;
const digestEnd = lengthBytes + opening.length + 64;
/** As many bytes of a file say whether it is a checkpoint and how long its header is. */
export const prefixBytes = digestEnd;
const alignment = 64;
const maxHeaderBytes = 64 << 20;

const digestText = z.string().regex(/^[0-9a-f]{64}$/);
const name = z.string().min(1).max(1024);
const digests = z.array(z.strictObject({ name, sha256: digestText })).max(100_000);
const aboutSchema = z.strictObject({
  jobUid: z.string().min(1).max(256),
  step: z.int().min(0),
  /** Source files of the training program that the state comes from. */
  program: z
    .array(z.strictObject({ file: z.string().max(4096), sha256: digestText }))
    .max(10_000)
    .optional(),
  convolutions: convolutions.optional(),
  earlyStopping: earlyStopping.optional(),
  /** The state's tensors in their order; others in the file belong to the model, but are not trained. */
  state: digests,
  frozen: digests,
  model: z
    .strictObject({
      topology: z.record(z.string(), z.unknown()),
      weights: z.array(z.strictObject({ name, layersName: name })).max(100_000),
    })
    .optional(),
  /** A history that cannot be read, as of another version, is dropped: the weights count. */
  history: historySchema.optional().catch(undefined),
});
export type About = z.output<typeof aboutSchema>;

const tensorSchema = z.strictObject({
  dtype: z.literal('F32'),
  shape: z.array(z.int().min(0)).max(16),
  data_offsets: z.tuple([z.int().min(0), z.int().min(0)]),
});

/** Where a tensor lies in the file. */
interface TensorPlace {
  name: string;
  shape: readonly number[];
  sha256: string;
  offset: number;
  bytes: number;
}

/** What the start of a file says about the rest. */
export interface Layout {
  jobUid: string;
  step: number;
  program?: readonly SourceFile[] | undefined;
  convolutions?: Convolutions | undefined;
  earlyStopping?: EarlyStoppingState | undefined;
  model?: About['model'];
  history?: About['history'];
  /** Of the training state. */
  tensors: readonly TensorPlace[];
  frozen: readonly TensorPlace[];
  totalBytes: number;
}

export type Decoded<T> = { ok: true; value: T } | { ok: false; reason: string };

/** sha256 of a tensor's bytes, in hexadecimal. */
export function tensorDigest(tensor: StateTensor): string {
  return createHash('sha256').update(bytesOf(tensor.data)).digest('hex');
}

/** What a checkpoint contains besides the state. */
interface Accompanying {
  program?: readonly SourceFile[];
  model?: SavedModel | undefined;
  history?: History | undefined;
}

/**
 * A state as a checkpoint, in chunks to be written one after the other; the chunks alias the tensors.
 * `digests` are those of {@link tensorDigest}, in the order of the tensors.
 */
export function encodeCheckpoint(
  jobUid: string,
  state: TrainingState,
  digests: readonly string[],
  { program = [], model, history }: Accompanying = {},
): Uint8Array[] {
  const { frozen = [] } = state;
  const about: About = {
    jobUid,
    step: state.step,
    program: [...program],
    ...(state.convolutions && { convolutions: state.convolutions }),
    ...(state.earlyStopping && { earlyStopping: state.earlyStopping }),
    state: state.tensors.map((tensor, at) => ({ name: tensor.name, sha256: digests[at] ?? '' })),
    frozen: frozen.map((tensor) => ({ name: tensor.name, sha256: tensorDigest(tensor) })),
    ...(model && { model: { topology: model.topology, weights: [...model.weights] } }),
    ...(history && { history: rounded(history) }),
  };
  const tensors = [...state.tensors, ...frozen];
  const header = safetensorsHeader(tensors, { sha256: '0'.repeat(64), hayate: JSON.stringify(about) });
  header.write(headerDigest(header), lengthBytes + opening.length, 'latin1');
  return [header, ...tensors.map(({ data }) => bytesOf(data))].filter((chunk) => chunk.length > 0);
}

/** Length and header of a safetensors file with these tensors, which follow it one after the other. */
export function safetensorsHeader(
  tensors: readonly StateTensor[],
  metadata: Readonly<Record<string, string>>,
): Buffer<ArrayBuffer> {
  let end = 0;
  const entries = tensors.map((tensor) => {
    const start = end;
    end += tensor.data.byteLength;
    return `,${JSON.stringify(tensor.name)}:${JSON.stringify({ dtype: 'F32', shape: tensor.shape, data_offsets: [start, end] })}`;
  });
  const json = Buffer.from(`{"__metadata__":${JSON.stringify(metadata)}${entries.join('')}}`);
  const header = Buffer.alloc(Math.ceil((lengthBytes + json.length) / alignment) * alignment, ' ');
  header.writeBigUInt64LE(BigInt(header.length - lengthBytes), 0);
  json.copy(header, lengthBytes);
  return header;
}

/** How many bytes of a file {@link decodeLayout} needs, by its first {@link prefixBytes}; 0 if it is no checkpoint. */
export function headBytes(prefix: Uint8Array): number {
  if (prefix.length < prefixBytes) return 0;
  const bytes = Buffer.from(prefix.buffer, prefix.byteOffset, prefixBytes);
  const header = bytes.readBigUInt64LE(0);
  if (header > maxHeaderBytes || bytes.toString('latin1', lengthBytes, digestEnd - 64) !== opening) return 0;
  return lengthBytes + Number(header);
}

/** Reads the header of a checkpoint: what the file contains, and where. `bytes` are the whole file, or its start. */
export function decodeLayout(bytes: Uint8Array): Decoded<Layout> {
  if (bytes.length < prefixBytes) return no(`truncated: it has only ${bytes.length} bytes`);
  const headerEnd = headBytes(bytes);
  if (headerEnd < prefixBytes) return no('not a checkpoint');
  if (bytes.length < headerEnd) return no('truncated in its header');
  const header = Buffer.from(bytes.subarray(0, headerEnd));
  const digest = header.toString('latin1', digestEnd - 64, digestEnd);
  if (headerDigest(header) !== digest) return no('flipped bits in its header');
  try {
    const { __metadata__: metadata, ...tensors } = JSON.parse(header.toString('utf8', lengthBytes));
    const about = aboutSchema.parse(JSON.parse(metadata.hayate));
    const layout = placesOf(about, new Map(Object.entries(tensors)), headerEnd);
    return bytes.length > layout.totalBytes ? no('longer than its header says') : { ok: true, value: layout };
  } catch {
    return no('its header does not describe a training state');
  }
}

/** Throws where the header contradicts itself. */
function placesOf(about: About, entries: ReadonlyMap<string, unknown>, headerEnd: number): Layout {
  let end = 0;
  const placeOf = ({ name, sha256 }: About['state'][number]): TensorPlace => {
    const { shape, data_offsets: offsets } = tensorSchema.parse(entries.get(name));
    const bytes = 4 * shape.reduce((product, extent) => product * extent, 1);
    if (offsets[0] !== end || offsets[1] !== end + bytes || !Number.isSafeInteger(end + bytes)) {
      throw new RangeError(`${name} lies where no tensor can be`);
    }
    end += bytes;
    return { name, shape, sha256, offset: headerEnd + offsets[0], bytes };
  };
  const tensors = about.state.map(placeOf);
  const frozen = about.frozen.map(placeOf);
  const { state: _, frozen: __, ...others } = about;
  return { ...others, tensors, frozen, totalBytes: headerEnd + end };
}

/** One tensor of a whole file, checked; the data is a copy. */
export function decodeTensor(bytes: Uint8Array, { name, shape, offset, ...place }: TensorPlace): Decoded<StateTensor> {
  const end = offset + place.bytes;
  if (bytes.length < end) return no(`truncated in tensor ${name}`);
  const data = new Float32Array(place.bytes / 4);
  bytesOf(data).set(bytes.subarray(offset, end));
  const tensor = { name, shape, data };
  return tensorDigest(tensor) === place.sha256 ? { ok: true, value: tensor } : no(`flipped bits in tensor ${name}`);
}

/** sha256 of length and header, with zeros in the digest's own place. */
function headerDigest(header: Buffer): string {
  const hash = createHash('sha256').update(header.subarray(0, digestEnd - 64));
  return hash.update('0'.repeat(64)).update(header.subarray(digestEnd)).digest('hex');
}

function bytesOf(data: Float32Array): Uint8Array {
  return new Uint8Array(data.buffer, data.byteOffset, data.byteLength);
}

function no(reason: string): { ok: false; reason: string } {
  return { ok: false, reason };
}
