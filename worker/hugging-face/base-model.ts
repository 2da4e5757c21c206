import { createHash } from 'node:crypto';
import { realpath } from 'node:fs/promises';
import { basename } from 'node:path';
import type { Transfer } from '@hayate/crds/worker-config.ts';
import { openFile, type ReadableFile } from '../checkpoint/file.ts';
import { type BaseFile, baseFileChange } from '../checkpoint/identity.ts';
import { type ElementRange, rangeOf, wholeTensor } from '../checkpoint/shards.ts';
import { allTensors, type StateLayout, smallStateBytes } from '../checkpoint/state-buffer.ts';
import { drainConcurrently } from '../checkpoint/tasks/pool.ts';
import { elementsOf } from '../engine/tensor.ts';
import { DataUnavailableError } from '../errors/data-unavailable.ts';
import type { TensorSpec } from '../graph/saved-model.ts';
import { matchQuantized } from '../model-files/quantized-weights.ts';
import type { OpenBase } from '../model-files/read-model.ts';
import { parseSafetensors } from '../model-files/read-weights.ts';
import { loadReads, planReads } from '../model-files/sharded-reading.ts';
import { type SourceTensor, type StreamedTensor, valuesOf } from '../model-files/source-tensor.ts';
import { type ModelLocation, type PretrainedInfo, quantizedShapes } from '../program/pretrained.ts';
import { isS3, joinLocation } from '../storage/location.ts';
import { defaultStorage } from '../storage/open-storage.ts';
import type { FileAccess } from '../storage/storage.ts';
import { StorageError } from '../storage/storage-error.ts';
import { modelError } from './config.ts';
import { fetchWeights, matchStateDict } from './load-weights.ts';

/*
 * A checkpoint does not copy the frozen weights that come from the files of its base model. It has the SHA-256 of each
 * file, which is the same for every sharding and in every place.
 */

type OnProgress = ((progress: Transfer) => void) | undefined;

/** Below this, storing the frozen weights costs less than fetching the whole model for each resume. */
const minFrozenShare = 0.1;

/** False if few weights are frozen, such as the selection bias of a router in a full fine-tuning. */
export function isWorthReferring({ weights }: PretrainedInfo, layout: StateLayout): boolean {
  const ofBase = new Map(weights.flatMap((each) => (each.role === 'adapter' ? [] : [[each.name, each]])));
  const elements = (tensors: readonly TensorSpec[]) =>
    tensors.reduce(
      (sum, { name, shape }) => sum + (ofBase.has(name) ? elementsOf(ofBase.get(name)!.quantized ?? shape) : 0),
      0,
    );
  const unchanged = layout.frozen?.filter(({ name }) => !ofBase.get(name)?.isMerged) ?? [];
  return elements(unchanged) > minFrozenShare * elements(allTensors(layout));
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

interface OpenedFile extends ReadableFile {
  path: string;
  /** Changes if the file is written. Undefined if that cannot be told. */
  version: string | undefined;
}

/** Opens a file in the first storage that has it. */
async function openIn(storages: readonly FileAccess[], path: string): Promise<OpenedFile | undefined> {
  for (const storage of storages) {
    // The Hub's cache consists of links, which the storage does not follow.
    const target = storage === defaultStorage ? await realpath(path).catch(() => path) : path;
    const file = await openFile(target, storage);
    if (!file.ok) continue;
    const modifiedMs = (await storage.stat(target))?.modifiedMs;
    return { ...file, path, version: modifiedMs ? JSON.stringify([target, file.bytes, modifiedMs]) : undefined };
  }
  return undefined;
}

/** By version, so that neither a surviving pod nor the export hashes a file again. */
const knownDigests = new Map<string | undefined, string>();
const concurrentFiles = 4;
/** S3 reads this much in concurrent requests. Hashing it blocks the thread for less than 0.1 s. */
const readBytes = 32 << 20;

async function digestFiles(files: readonly OpenedFile[], onProgress: OnProgress): Promise<BaseFile[]> {
  const digests = new Map(files.map((file) => [file, knownDigests.get(file.version)]));
  const unknown = files.filter((file) => digests.get(file) === undefined);
  const totalBytes = unknown.reduce((sum, { bytes }) => sum + bytes, 0);
  let bytes = 0;
  await drainConcurrently(unknown, concurrentFiles, async (queue) => {
    for (const file of queue) {
      const hash = createHash('sha256');
      const buffer = Buffer.allocUnsafe(Math.min(readBytes, file.bytes));
      for (let offset = 0; offset < file.bytes; offset += buffer.length) {
        const chunk = buffer.subarray(0, await file.read(offset, buffer.subarray(0, file.bytes - offset)));
        hash.update(chunk);
        bytes += chunk.length;
        if (totalBytes > smallStateBytes) onProgress?.({ bytes, totalBytes, isVerifying: true });
      }
      digests.set(file, hash.digest('hex'));
      if (file.version !== undefined) knownDigests.set(file.version, digests.get(file)!);
    }
  });
  return files.map((file) => ({ name: basename(file.path), sha256: digests.get(file)! }));
}

export interface BaseOptions {
  /** Where the base model is now. Default: where the checkpoint says. */
  location?: ModelLocation | undefined;
  /** Called while its files are downloaded and verified. */
  onProgress?: OnProgress;
}

/** For the readers of a checkpoint. Only one that reads a referenced weight needs the base model. */
export function baseOpener({ location, onProgress }: BaseOptions = {}): OpenBase {
  return ({ model, identity, referenced }, storage) => {
    const pretrained = model!.pretrained!;
    const { name: place } = location ?? pretrained.source!;
    const files = identity!.baseFiles!;
    // A folder may be on the volume of the checkpoint, which hayate export reaches only through a pod.
    const storages = location === undefined && !isS3(place) ? [storage, defaultStorage] : [defaultStorage];
    const open = once(() => openVerified(location ?? pretrained.source!, files, storages, onProgress));
    const match = once(async () => {
      const stateDict = await open();
      const layout = { tensors: [], frozen: referenced };
      return await matchQuantized(layout, quantizedShapes(pretrained), (each) =>
        matchStateDict(place, each, pretrained, stateDict),
      );
    });
    const sourceOf = async ({ name }: TensorSpec) => {
      const source = (await match()).sources.get(name);
      if (source === undefined) throw new StorageError('unusable', `${place} lacks the frozen weight ${name}`);
      return source;
    };

    // Readers take one weight after the other, but may take it in many ranges.
    let latest: { spec: TensorSpec; values: Promise<Float32Array> } | undefined;
    const mappings = new Map(pretrained.weights.map((mapping) => [mapping.name, mapping]));
    const sha256 = createHash('sha256').update(JSON.stringify(files)).digest('hex');
    const tensors = referenced.map((spec): StreamedTensor => {
      async function* storedChunks(range?: ElementRange) {
        yield* valuesOf(await sourceOf(spec), range);
      }
      async function* convertedChunks(range?: ElementRange) {
        if (latest?.spec !== spec) latest = { spec, values: sourceOf(spec).then((source) => convert(source, spec)) };
        yield (await latest.values).subarray(range?.first, range?.end);
      }
      const stored = { ...spec, sha256, isOfBaseModel: true as const, chunks: storedChunks };
      const { layout, quantized } = mappings.get(spec.name) ?? {};
      if (layout !== 'transposed' && quantized === undefined) return stored;
      const converted = { ...stored, chunks: convertedChunks, ranges: () => [rangeOf(spec)] };
      return quantized === undefined ? { ...converted, inPyTorchOrder: stored } : converted;
    });
    return { location: place, tensors, open };
  };
}

/** Transposes or quantizes a weight as the start of a job does. */
async function convert(source: SourceTensor, spec: TensorSpec): Promise<Float32Array> {
  const target = { ...spec, data: new Float32Array(elementsOf(spec.shape)) };
  await loadReads(planReads([source], wholeTensor), { targets: [target] });
  return target.data;
}

/** Throws StorageError, and never its subclass for a damaged checkpoint, since an older one would not help. */
async function openVerified(
  location: ModelLocation,
  expected: readonly BaseFile[],
  storages: readonly FileAccess[],
  onProgress: OnProgress,
): Promise<StreamedTensor[]> {
  const fail = (problem: string, cause?: unknown): never => {
    const advice = 'restore its files, or name a copy of them with hayate export --base-model';
    const message = `the checkpoint's frozen weights are in ${location.name}, but ${problem}; ${advice}`;
    throw new StorageError(cause instanceof DataUnavailableError ? 'failed' : 'unusable', message, cause);
  };
  const isOnHub = location.commit !== undefined;
  const paths = isOnHub
    ? await fetchWeights(location, onProgress).catch((cause: Error) => fail(cause.message, cause))
    : expected.map(({ name }) => joinLocation(location.name, name));
  const found = await Array.fromAsync(paths, (path) => openIn(isOnHub ? [defaultStorage] : storages, path));
  const missing = paths.find((_, at) => found[at] === undefined);
  if (missing !== undefined) fail(`its file ${basename(missing)} is missing`);
  const files = found as OpenedFile[];
  const change = baseFileChange(expected, await digestFiles(files, onProgress));
  if (change !== undefined) fail(`its file ${change}`);
  return (await Array.fromAsync(files, parseSafetensors)).flatMap(({ tensors }) => tensors);
}

function once<T>(compute: () => Promise<T>): () => Promise<T> {
  let result: Promise<T> | undefined;
  return () => (result ??= compute());
}
