import { basename } from 'node:path';
import { parseOptional } from '@hayate/crds/optional-input.ts';
import { z } from 'zod';
import { elementsOf } from '../../engine/tensor.ts';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { ProgramError } from '../../errors/program-error.ts';
import type { Shard } from '../../graph/saved-model.ts';
import { HubCache } from '../../io/hub/cache.ts';
import { readConfined } from '../../io/local-files.ts';
import { askRank0 } from '../../io/rank0.ts';
import { StorageError } from '../../io/storage/storage-error.ts';
import { type ModelLocation, referenceFolder } from '../../program/pretrained.ts';
import {
  isFloatType,
  parseSafetensors,
  readShards,
  shardNamesOf,
  unreadableChunks,
  withoutFile,
} from '../files/read-weights.ts';
import { type FileTensor, readTensor } from '../files/source-tensor.ts';
import { ModelFiles } from '../files/weights-file.ts';
import { modelError, parseJson } from './config.ts';
import { openModelFiles } from './model-source.ts';
import { type DownloadProgress, maxBytesOf, type Repository } from './repository.ts';

/*
 * Reads the safetensors files of a model or an adapter. The headers are read before the model is built, because they
 * determine parts of the model, such as the embedding's size. The values are read later, when the ranks load weights.
 */

/** The names of weight files, in the order in which transformers looks for them. */
export const weightsFiles = {
  model: ['model.safetensors', 'model.safetensors.index.json'],
  adapter: ['adapter_model.safetensors'],
  reference: [`${referenceFolder}/adapter_model.safetensors`],
};
export type WeightsKind = keyof typeof weightsFiles;

export const hasWeights = ({ names }: Repository, kind: WeightsKind) =>
  weightsFiles[kind].some((name) => names.includes(name));

/** Returns the name of the safetensors file or shard index. Throws ProgramError if the model has neither. */
function weightsFileOf({ source, names, unavailable }: Repository, kind: WeightsKind): string {
  const found = weightsFiles[kind].find((name) => names.includes(name));
  if (found !== undefined) return found;
  const pickle = names.find((name) => /\.(bin|pt|pth|ckpt)$/.test(name));
  const problem =
    pickle === undefined
      ? `it has no ${weightsFiles[kind][0]}`
      : `its weights are only in a pickle file (${pickle}), which can run arbitrary code when loaded`;
  throw unavailable ?? modelError(source.name, `${problem}; convert the model with save_pretrained of transformers`);
}

async function shardsOf(repository: Repository, kind: WeightsKind): Promise<string[]> {
  const { name } = repository.source;
  const file = weightsFileOf(repository, kind);
  if (!file.endsWith('.json')) return [file];
  const [path] = (await repository.fetch([file])) as [string];
  const shards = shardNamesOf(parseJson(name, file, readConfined(path, maxBytesOf(file))));
  if (!shards?.every((shard) => /^[^/]+\.safetensors$/.test(shard)))
    throw modelError(name, `${file} has no valid weight_map`);
  const isFolder = repository.source.commit === undefined;
  const missing = isFolder ? shards.find((shard) => !repository.names.includes(shard)) : undefined;
  if (missing !== undefined)
    throw modelError(name, `${missing} is missing, although ${file} names it; restore the file`);
  return shards;
}

/** Downloads the weight files unless they are cached, and returns their paths. See `Repository.fetch`. */
export async function fetchWeights(
  { name, commit }: ModelLocation,
  onProgress?: (progress: DownloadProgress) => void,
  kind: WeightsKind = 'model',
  share?: Shard,
): Promise<string[]> {
  const repository = await openModelFiles(name, commit);
  return await repository.fetch(await shardsOf(repository, kind), onProgress, share);
}

export async function fetchFiles(
  { name, commit }: ModelLocation,
  files: readonly string[],
  onProgress?: (progress: DownloadProgress) => void,
): Promise<string[]> {
  return await (await openModelFiles(name, commit)).fetch(files, onProgress);
}

/** Opens a model's tensors without reading their values. Downloads the weight files unless they are cached. */
export async function openStateDict(location: ModelLocation, kind: WeightsKind = 'model'): Promise<FileTensor[]> {
  const paths = await fetchWeights(location, undefined, kind);
  return await readShards(paths, (path) => openShard(location, basename(path), () => new ModelFiles(path).open()));
}

async function openShard(location: ModelLocation, name: string, open: ModelFiles['open']): Promise<FileTensor[]> {
  try {
    return (await parseSafetensors(await open(), name)).tensors;
  } catch (cause) {
    // Rethrow these errors unchanged, because they already say whether a restart may succeed.
    if (cause instanceof ProgramError || isRetryableStorageError(cause)) throw cause;
    const why = cause instanceof z.ZodError ? 'it is not a safetensors file' : (cause as Error).message;
    throw new ProgramError('badWeights', `${location.name}: ${name} cannot be read: ${why}`, { cause });
  }
}

const isRetryableStorageError = (error: unknown) => error instanceof StorageError && error.code !== 'unusable';

const listingSchema = z.object({
  /** For each tensor, its file, name, dtype and shape. */
  tensors: z.array(z.tuple([z.string(), z.string(), z.string(), z.array(z.number())])),
  hasOwnHead: z.boolean(),
});
type Listing = z.output<typeof listingSchema>;

const failureSchema = z.object({
  problem: z.string(),
  isRetryable: z.boolean(),
  /** The code of the ProgramError that each rank throws if the failure is not retryable. */
  code: z.enum(['badWeights', 'volumeUnusable']),
});

/** Runs on rank 0, and returns JSON. An error is returned as the answer, so that every rank can report it. */
async function answerAboutWeights(compute: () => Promise<unknown>): Promise<string> {
  try {
    return JSON.stringify(await compute());
  } catch (error) {
    const isRetryable = error instanceof DataUnavailableError || isRetryableStorageError(error);
    const code = error instanceof ProgramError && error.code === 'volumeUnusable' ? error.code : 'badWeights';
    return JSON.stringify({ problem: (error as Error).message, isRetryable, code });
  }
}

/** Parses the result of {@link answerAboutWeights}. Throws rank 0's error as ProgramError or DataUnavailableError. */
function parseAnswer<T>(text: string, schema: z.ZodType<T>): T {
  const answer: unknown = JSON.parse(text);
  const { data: failure } = failureSchema.safeParse(answer);
  if (failure === undefined) return schema.parse(answer);
  const { problem, isRetryable, code } = failure;
  throw isRetryable ? new DataUnavailableError(problem, {}) : new ProgramError(code, problem);
}

export interface ListedWeights {
  /** The tensors' names, shapes and dtypes. Their values cannot be read. */
  tensors: FileTensor[];
  /** Whether the files have both an embedding and an output head, with different values. */
  hasOwnHead: boolean;
}

/**
 * Reads the headers of the weight files, without downloading the files. In a job, rank 0 reads them for all ranks.
 * @returns undefined if the Hub is unavailable and the headers are not cached. This happens only outside of a job.
 * @throws ProgramError if the files are missing or malformed
 */
export async function listWeights(repository: Repository, kind: WeightsKind): Promise<ListedWeights | undefined> {
  const { name, commit } = repository.source;
  const text = await askRank0('listWeights', JSON.stringify({ name, commit, kind }));
  if (text !== undefined) return listedWeights(parseAnswer(text, listingSchema));
  try {
    return listedWeights(await readListing(repository.source, kind, async () => repository));
  } catch (error) {
    if (error === repository.unavailable) return undefined;
    throw error;
  }
}

export const parseListRequest = (request: string) => JSON.parse(request) as ModelLocation & { kind: WeightsKind };

/** Answers {@link listWeights} on rank 0. */
export function answerListWeights(request: string): Promise<string> {
  return answerAboutWeights(async () => {
    const { kind, ...location } = parseListRequest(request);
    return await readListing(location, kind, () => openModelFiles(location.name, location.commit));
  });
}

function listedWeights({ tensors, hasOwnHead }: Listing): ListedWeights {
  const chunks = unreadableChunks('a listed tensor has no values');
  return {
    tensors: tensors.map(([file, name, dtype, shape]) => withoutFile({ name, shape, chunks }, file, dtype)),
    hasOwnHead,
  };
}

const maxListingBytes = 64 << 20;

/**
 * Lists a model's tensors. For a Hub model, the list is cached separately from the weights. A resumed job needs the
 * list, but may never download the weights.
 */
async function readListing(location: ModelLocation, kind: WeightsKind, open: () => Promise<Repository>) {
  const cache = location.commit === undefined ? undefined : new HubCache(location.name, process.env);
  const note = `${location.commit}.${kind}.json`;
  const notePath = cache?.findNote(note);
  const noteText = notePath === undefined ? '' : String(readConfined(notePath, maxListingBytes));
  const cached = listingSchema.safeParse(parseOptional(noteText)).data;
  if (cached !== undefined) return cached;

  const repository = await open();
  const shards = await shardsOf(repository, kind);
  const tensors = await readShards(shards, (name) => openInPlace(repository, name));
  const listing: Listing = {
    tensors: tensors.map(({ file, name, dtype, shape }) => [file, name, dtype, [...shape]]),
    hasOwnHead: kind === 'model' && (await hasOwnHead(tensors, cache === undefined ? Infinity : rowsComparedOnHub)),
  };
  await cache?.addNote(note, JSON.stringify(listing));
  return listing;
}

/** Opens the tensors of one weight file. If the file is only on the Hub, they are read in ranges from there. */
function openInPlace(repository: Repository, file: string): Promise<FileTensor[]> {
  const open = async () =>
    repository.openRemote?.(file) ?? (await new ModelFiles((await repository.fetch([file]))[0]!).open());
  return openShard(repository.source, file, open);
}

/** Opens a language model's output head, which may be its embedding, without downloading it. */
export async function openOutputHead(repository: Repository): Promise<FileTensor | undefined> {
  const { tensors } = listedWeights(await readListing(repository.source, 'model', async () => repository));
  const { head, embedding } = tablesAmong(tensors);
  const table = head ?? embedding;
  return table && (await openInPlace(repository, table.file)).find(({ name }) => name === table.name);
}

/**
 * An output head counts as tied if it equals the embedding. To avoid a full download from the Hub, only this many rows
 * at the end of both matrices are compared at first. The last rows are chosen because they hold any newly added tokens.
 * All other rows are compared when the weights are loaded.
 */
const rowsComparedOnHub = 512;

function tablesAmong(tensors: readonly FileTensor[]): Record<'head' | 'embedding', FileTensor | undefined> {
  const outsideLayers = tensors.filter(({ name, dtype }) => isFloatType(dtype) && !/\.\d+\./.test(name));
  const head = outsideLayers.findLast(({ name }) => /(^|\.)lm_head\.weight$/.test(name));
  const embedding = outsideLayers.findLast(({ name }) => /(^|\.)(embed_tokens|wte)\.weight$/.test(name));
  return { head, embedding };
}

async function hasOwnHead(tensors: readonly FileTensor[], lastRows: number): Promise<boolean> {
  const { head, embedding } = tablesAmong(tensors);
  return head !== undefined && embedding !== undefined && !(await haveEqualValues(head, embedding, lastRows));
}

const comparedElements = 2 ** 20;

/** Whether two tensors have equal values. If `lastRows` is given, only that many final rows are compared. */
export async function haveEqualValues(a: FileTensor, b: FileTensor, lastRows = Infinity): Promise<boolean> {
  if (a.shape.join() !== b.shape.join()) return false;
  const end = elementsOf(a.shape);
  const skippedRows = Math.max(0, (a.shape[0] ?? 1) - lastRows);
  const buffers = [a, b].map(() => new Float32Array(Math.min(end, comparedElements)));
  for (let first = skippedRows * elementsOf(a.shape.slice(1)); first < end; first += comparedElements) {
    const [ofA, ofB] = buffers.map((buffer) => buffer.subarray(0, end - first)) as [Float32Array, Float32Array];
    await Promise.all([readTensor(a, ofA, first), readTensor(b, ofB, first)]);
    if (!bytesOf(ofA).equals(bytesOf(ofB))) return false;
  }
  return true;
}

const bytesOf = ({ buffer, byteLength }: Float32Array) => Buffer.from(buffer, 0, byteLength);
