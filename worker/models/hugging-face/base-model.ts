import { createHash } from 'node:crypto';
import { basename, isAbsolute } from 'node:path';
import { type BaseFile, baseFileChange } from '../../checkpoint/identity.ts';
import { type ElementRange, rangeOf } from '../../checkpoint/shards.ts';
import { allTensors, type StateLayout } from '../../checkpoint/state-buffer.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import type { TensorSpec } from '../../graph/saved-model.ts';
import { isS3, joinLocation } from '../../io/storage/location.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { FileAccess } from '../../io/storage/storage.ts';
import { StorageError } from '../../io/storage/storage-error.ts';
import { type ModelLocation, originOf, type PretrainedInfo } from '../../program/pretrained.ts';
import type { OpenBase } from '../files/read-model.ts';
import { parseSafetensors } from '../files/read-weights.ts';
import { type FileTensor, type SourceTensor, type StreamedTensor, valuesOf } from '../files/source-tensor.ts';
import { converted } from '../files/weight-edits.ts';
import { modelError } from './config.ts';
import { digestFiles, type OnProgress, type OpenedFile, openIn } from './file-digests.ts';
import { matchBaseWeights } from './load-weights.ts';
import { locateModel } from './locate-model.ts';
import { copiesTensors } from './state-dict.ts';
import { fetchFiles, fetchWeights } from './weight-files.ts';

/**
 * A checkpoint omits the weights that can be read from the base model's files, such as the frozen weights. Instead, it
 * records the SHA-256 digest of each file. The digests do not depend on the sharding or on where the files are.
 */

/**
 * If less than this fraction of a model is frozen, checkpoints store the frozen weights. Storing so few weights is
 * cheaper than fetching the base model on every resume.
 */
const minFrozenShare = 0.1;

export function frozenBaseWeights({ weights }: PretrainedInfo, { frozen = [] }: StateLayout): TensorSpec[] {
  const ofBase = new Set(weights.filter((mapping) => originOf(mapping) === 'base').map(({ name }) => name));
  return frozen.filter(({ name }) => ofBase.has(name));
}

/** Whether checkpoints should refer to the base model's files instead of storing the frozen weights. */
export function isWorthReferring(info: PretrainedInfo, layout: StateLayout): boolean {
  const ofModel = new Map(info.weights.flatMap((each) => (each.role === 'adapter' ? [] : [[each.name, each]])));
  const elements = (tensors: readonly TensorSpec[]) =>
    tensors.reduce(
      (sum, { name, shape }) => sum + (ofModel.has(name) ? elementsOf(ofModel.get(name)!.quantized ?? shape) : 0),
      0,
    );
  return elements(frozenBaseWeights(info, layout)) > minFrozenShare * elements(allTensors(layout));
}

/** Hashes the files that `fetchWeights` has returned. Throws ProgramError or StorageError. */
export async function digestBaseFiles(paths: readonly string[], onProgress: OnProgress): Promise<BaseFile[]> {
  const files = await Array.fromAsync(paths, async (path) => {
    const file = await openIn([defaultStorage], path);
    if (file === undefined) throw modelError(path, 'this file of the model is missing');
    return file;
  });
  return await digestFiles(files, onProgress);
}

export interface BaseOptions {
  /** The current location of the base model. Default: the location that the checkpoint has recorded. */
  location?: ModelLocation | undefined;
  onProgress?: OnProgress;
}

/** Returns a function that opens a checkpoint's base model. The files are fetched only when a tensor is first read. */
export function baseOpener({ location, onProgress }: BaseOptions = {}): OpenBase {
  return ({ model, identity, referenced }, storage, checkpoint) => {
    const pretrained = model!.pretrained!;
    if (referenced.length === 0 && !copiesTensors(pretrained)) return undefined;
    const named = location ?? pretrained.source!;
    const { name: place } = named;
    const files = identity?.baseFiles ?? identity?.copiedFiles;
    // The base model may be on the same volume as the checkpoint, so look for it in the checkpoint's storage first.
    const storages = location === undefined && !isS3(place) ? [storage, defaultStorage] : [defaultStorage];
    const needed = referenced.length > 0 ? "the checkpoint's frozen weights" : 'the weights that the export copies';
    const locate = once(() => locateModel(named, files, { storages, checkpoint, onProgress }));
    const open = once(async () =>
      openVerified({ ...named, name: await locate() }, files, { storages, onProgress, needed }),
    );
    const match = once(async () => matchBaseWeights(pretrained, { tensors: referenced }, await open()));
    const sourceOf = async ({ name }: TensorSpec) => (await match()).get(name)!;

    const mappings = new Map(pretrained.weights.map((mapping) => [mapping.name, mapping]));
    const sha256 = createHash('sha256')
      .update(JSON.stringify(files ?? []))
      .digest('hex');
    const tensorOf = (spec: TensorSpec, source: () => Promise<SourceTensor>, isQuantized: boolean): StreamedTensor => {
      async function* storedChunks(range?: ElementRange) {
        yield* valuesOf(await source(), range);
      }
      const common = { ...spec, ...(!isQuantized && { inPyTorchOrder: source }), sha256, isOfBaseModel: true as const };
      if (mappings.get(spec.name)?.layout !== 'transposed' && !isQuantized) return { ...common, chunks: storedChunks };
      return { ...common, ...converted(spec, source), ranges: () => [rangeOf(spec)] };
    };
    const tensors = referenced.map((spec): StreamedTensor => {
      const shape = mappings.get(spec.name)?.quantized;
      const tensor = tensorOf(spec, () => sourceOf(spec), shape !== undefined);
      if (shape === undefined) return tensor;
      const floats = async () => ({ ...(await sourceOf(spec)), quantizedAs: undefined });
      return { ...tensor, unquantized: tensorOf({ name: spec.name, shape }, floats, false) };
    });
    return { location: place, locate, tensors, open };
  };
}

interface Opening {
  storages: readonly FileAccess[];
  onProgress: OnProgress;
  /** What the files are needed for, as a phrase for error messages. */
  needed: string;
}

/**
 * Finds the base model's files and verifies their digests. Throws StorageError. It never throws
 * UnusableCheckpointError, because falling back to an older checkpoint would not help.
 * @param expected the digests in the checkpoint. Undefined if the model is exported from memory, without a checkpoint.
 */
async function openVerified(
  location: ModelLocation,
  expected: readonly BaseFile[] | undefined,
  { storages, onProgress, needed }: Opening,
): Promise<FileTensor[]> {
  const fail = (problem: string, cause?: unknown): never => {
    const advice = 'restore its files, or name a copy of them with hayate export --base-model';
    const message = `${needed} are in ${location.name}, but ${problem}; ${advice}`;
    throw new StorageError(cause instanceof DataUnavailableError ? 'failed' : 'unusable', message, cause);
  };
  const isOnHub = !isS3(location.name) && !isAbsolute(location.name);
  const names = expected?.map(({ name }) => name);
  const findPaths = async () => {
    if (names === undefined) return await fetchWeights(location, onProgress);
    return isOnHub
      ? await fetchFiles(location, names, onProgress)
      : names.map((name) => joinLocation(location.name, name));
  };
  const paths = await findPaths().catch((cause: Error) => fail(cause.message, cause));
  const found = await Array.fromAsync(paths, (path) => openIn(isOnHub ? [defaultStorage] : storages, path));
  const missing = paths.find((_, at) => found[at] === undefined);
  if (missing !== undefined) fail(`its file ${basename(missing)} is missing`);
  const files = found as OpenedFile[];
  const change = expected && baseFileChange(expected, await digestFiles(files, onProgress));
  if (change !== undefined) fail(`its file ${change}`);
  const parsed = await Array.fromAsync(files, (file) => parseSafetensors(file, basename(file.path)));
  return parsed.flatMap(({ tensors }) => tensors);
}

function once<T>(compute: () => Promise<T>): () => Promise<T> {
  let result: Promise<T> | undefined;
  return () => (result ??= compute());
}
