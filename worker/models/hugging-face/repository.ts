import { readdirSync, type Stats, statSync } from 'node:fs';
import { basename, isAbsolute, join, resolve } from 'node:path';
import { wholeTensor } from '../../checkpoint/shards.ts';
import { drainConcurrently } from '../../checkpoint/tasks/pool.ts';
import { asUnavailable, DataUnavailableError } from '../../errors/data-unavailable.ts';
import { ProgramError } from '../../errors/program-error.ts';
import { formatBytes } from '../../format.ts';
import type { Shard } from '../../graph/saved-model.ts';
import { type Env, HubCache } from '../../io/hub/cache.ts';
import { HubClient } from '../../io/hub/client.ts';
import { openPinned, pinRevision } from '../../io/hub/revisions.ts';
import { confine } from '../../io/local-files.ts';
import type { ReadableFile } from '../../io/storage/readable-file.ts';
import {
  copiedFolders,
  isCopiedFile,
  listModelFolder,
  type PretrainedSource,
  templateFolder,
} from '../../program/pretrained.ts';

export interface DownloadProgress {
  bytes: number;
  totalBytes: number;
}

/** The files of a model, in a folder or at one commit on the Hub. */
export interface Repository {
  source: PretrainedSource;
  names: readonly string[];
  /** The total size of the safetensors files. Unknown if the Hub is unavailable. */
  weightsBytes?: number;
  /**
   * The precomputed digest of the weights. Set if `describeFolder` has read the model's folder, normally on rank 0.
   * Other ranks need this value because they may have no access to the weights, and then cannot compute the digest.
   */
  weightsDigest?: string;
  /** The error if the Hub is unavailable or refuses the commit. In that case, `names` lists only the cached files. */
  unavailable?: Error;
  /**
   * Returns the local path of each named file, and downloads it if needed. Throws ProgramError for an unsafe file.
   * @param share this process's index among the processes that fill the same cache. Default: a single process
   */
  fetch: (
    names: readonly string[],
    onProgress?: (progress: DownloadProgress) => void,
    share?: Shard,
  ) => Promise<string[]>;
  /** Opens a file on the Hub for range reads, without downloading it. Undefined if the file is cached or missing. */
  openRemote?: (name: string) => ReadableFile | undefined;
}

const invalid = (message: string, cause?: unknown) => new ProgramError('badWeights', message, { cause });

export const isWeights = (name: string) => name.endsWith('.safetensors');

/** The number of copied files is limited, because every checkpoint stores them. */
const maxCopiedFiles = 32;

/** Returns the files that are copied into checkpoints and exports. Throws ProgramError if there are too many. */
export function copiedFilesAmong(names: readonly string[]): string[] {
  const copied = [...new Set(names.filter(isCopiedFile))].sort();
  if (copied.length <= maxCopiedFiles) return copied;
  throw invalid(`the tokenizer has more than ${maxCopiedFiles} files; remove some from ${templateFolder}`);
}

/** One connection to a CDN carries about 0.09 GB/s, so 32 connections fill a link of 25 Gbit/s. */
const connectionsPerPod = 32;
/** One thread can decrypt and write the data of about eight connections. */
const maxConnectionsPerProcess = 8;
const minBytesPerConnection = 32 << 20;

/**
 * Plans the downloads of one process. The processes of a pod share a cache, so each process starts at a different
 * position in `files`. When a process reaches a file that another process is downloading, it waits for that download.
 */
export function planDownloads<File extends { bytes: number }>(files: readonly File[], { index, count }: Shard) {
  const first = Math.floor((index * files.length) / count);
  const ofProcess = Math.min(maxConnectionsPerProcess, Math.ceil(connectionsPerPod / Math.min(count, files.length)));
  const filesAtOnce = Math.min(ofProcess, Math.ceil(files.length / count));
  const connectionsFor = ({ bytes }: File) =>
    Math.max(1, Math.min(Math.round(ofProcess / filesAtOnce), Math.floor(bytes / minBytesPerConnection)));
  const ordered = [...files.slice(first), ...files.slice(0, first)];
  return { filesAtOnce, downloads: ordered.map((file) => ({ file, connections: connectionsFor(file) })) };
}

/**
 * Returns the maximum allowed size of a model file. Weights files have no limit. Other files are limited because they
 * are read into memory, and because most of them are copied into every checkpoint.
 */
export function maxBytesOf(name: string): number {
  if (isWeights(name)) return Infinity;
  // This limit leaves room for Gemma's tokenizer.model, which has 4.5 MiB.
  if (name === 'tokenizer.model') return 8 << 20;
  return /^(tokenizer|model\.safetensors\.index)\.json$/.test(name) ? 32 << 20 : 4 << 20;
}

export function checkSize(file: string, bytes: number): void {
  const maxBytes = maxBytesOf(basename(file));
  if (bytes > maxBytes) throw invalid(`${file} is larger than ${formatBytes(maxBytes)}; check that it is a model's`);
}

function checked(file: string): string {
  let stats: Stats;
  try {
    stats = statSync(confine(file));
  } catch (cause) {
    throw asUnavailable(file, cause) ?? invalid(`cannot read the model: ${(cause as Error).message}`, cause);
  }
  if (!stats.isFile()) throw invalid(`${file} is not a regular file`);
  checkSize(file, stats.size);
  return file;
}

/** Opens a model's files. `name` is the absolute path of a folder, or `owner/name` on the Hugging Face Hub. */
export async function openRepository(name: string, revision: string | undefined, env: Env): Promise<Repository> {
  if (isAbsolute(name)) {
    if (revision !== undefined) throw invalid(`${name} is a folder, which has no revisions; remove revision`);
    return await openFolder(resolve(name));
  }
  if (!/^\w[\w.-]*(\/\w[\w.-]*)?$/.test(name))
    throw invalid(
      `${name} is not a model; give owner/name on the Hugging Face Hub, job:NAME, an s3:// URL, or the absolute path of a folder`,
    );
  if (revision !== undefined && !/^\w[\w.-]*(\/\w[\w.-]*)*$/.test(revision))
    throw invalid(`revision ${revision} is not a branch, tag or commit`);
  const open = (at: string, movedTo?: string) =>
    openHub(name, at, env).catch((cause: unknown) => {
      if (!(cause instanceof ProgramError) || movedTo === undefined) throw cause;
      const problem = `this job uses commit ${at} of ${name}, which is gone from the Hub, where ${revision ?? 'main'} is now ${movedTo}; if that commit has the same weights, set revision to it and keep checkpoint.resumeFrom; otherwise restore the former commit, or start a new job`;
      throw invalid(problem, cause);
    });
  return await openPinned(name, revision ?? 'main', pinRevision, open, ({ source }) => source.commit);
}

async function openFolder(folder: string): Promise<Repository> {
  try {
    const fetch = async (wanted: readonly string[]) => wanted.map((name) => checked(join(folder, name)));
    const names = await listModelFolder((subfolder) => readdirSync(confine(join(folder, subfolder), folder)));
    const sizeOf = (name: string) => statSync(join(folder, name), { throwIfNoEntry: false })?.size ?? 0;
    const weightsBytes = names.filter(isWeights).reduce((sum, name) => sum + sizeOf(name), 0);
    return { source: { name: folder }, names, weightsBytes, fetch };
  } catch (cause) {
    throw invalid(`cannot read the model folder: ${(cause as Error).message}`, cause);
  }
}

async function openHub(model: string, revision: string, env: Env): Promise<Repository> {
  const cache = new HubCache(model, env);
  const client = new HubClient('model', model, env);
  // If the cache already has weights, a failed request to the Hub is not retried, and the cache is used instead. A
  // cache without weights does not qualify, because another rank may still be filling it.
  const cached = cache.commitOf(revision);
  const isCached = cached !== undefined && cache.list(cached).some(isWeights);
  const listing = await client.listModel(revision, !isCached, copiedFolders).catch((error: unknown) => {
    // Fall back to the cache, as transformers does, even if the repository is now private or the commit is gone.
    if (error instanceof DataUnavailableError || error instanceof ProgramError) return error;
    throw error;
  });
  if (listing instanceof Error) return await openCached(model, cache, revision, listing);
  const { commit, files } = listing;
  const fetch: Repository['fetch'] = async (names, onProgress, share = wholeTensor) => {
    const missing = files.filter(({ name }) => names.includes(name) && cache.find(commit, name) === undefined);
    for (const file of missing) checkSize(`${model}/${file.name}`, file.bytes);
    const totalBytes = missing.reduce((sum, file) => sum + file.bytes, 0);
    let bytes = 0;
    const onBytes = (received: number) => {
      bytes += received;
      onProgress?.({ bytes, totalBytes });
    };
    const { filesAtOnce, downloads } = planDownloads(missing, share);
    await drainConcurrently(downloads, filesAtOnce, async (queue) => {
      for (const { file, connections } of queue) {
        let isOwn = false;
        const download = (path: string) => {
          isOwn = true;
          return client.download(commit, file, path, { connections, onBytes });
        };
        await cache.add(commit, file, download, () => onBytes(0));
        if (!isOwn) onBytes(file.bytes);
      }
    });
    await cache.setCommit(revision, commit);
    return cachedPaths(cache, commit, names, (name) => invalid(`${model} has no file ${name}`));
  };
  // Do not count Mistral's `consolidated` files. They duplicate the weights in another format and are never downloaded.
  const weights = files.filter(({ name }) => isWeights(name) && !name.startsWith('consolidated'));
  const weightsBytes = weights.reduce((sum, { bytes }) => sum + bytes, 0);
  const names = files.map(({ name }) => name);
  const openRemote = (name: string) => {
    const file = files.find((each) => each.name === name);
    return file && cache.find(commit, name) === undefined ? client.openRanges(commit, file) : undefined;
  };
  return { source: { name: model, commit }, names, weightsBytes, fetch, openRemote };
}

async function openCached(model: string, cache: HubCache, revision: string, unavailable: Error): Promise<Repository> {
  const commit = cache.commitOf(revision);
  if (commit === undefined) throw unavailable;
  const fetch = async (names: readonly string[]) => cachedPaths(cache, commit, names, () => unavailable);
  const names = await listModelFolder((subfolder) => cache.list(commit, subfolder));
  return { source: { name: model, commit }, names, unavailable, fetch };
}

function cachedPaths(cache: HubCache, commit: string, names: readonly string[], missing: (name: string) => Error) {
  return names.map((name) => {
    const path = cache.find(commit, name);
    if (path === undefined) throw missing(name);
    return checked(path);
  });
}
