import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { isAbsolute, join } from 'node:path';
import { z } from 'zod';
import { type EarlierModelRequest, finishedModel, jobIn } from '../../checkpoint/earlier-model.ts';
import { checksumOf, digestOf, spread } from '../../data/opened-inputs.ts';
import { cachedFolder, tokenCacheDirectory } from '../../data/text/token-cache.ts';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { ProgramError } from '../../errors/program-error.ts';
import { askRank0 } from '../../io/hub/rank0.ts';
import { isS3, joinLocation } from '../../io/storage/location.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import { codeOf } from '../../io/storage/storage-error.ts';
import { copiedFiles, type PretrainedSource } from '../../program/pretrained.ts';
import { modelError } from './config.ts';
import { checkSize, isWeights, openRepository, type Repository } from './repository.ts';

/*
 * A model is on the Hub, in a folder, in S3, or the export of an earlier job. Every rank needs its config and
 * tokenizer, but often only rank 0 mounts the volume. So rank 0 describes a folder to the ranks: it sends all files
 * except the weights, which are read in place by the ranks that can reach them.
 */

const describedFiles = [
  'config.json',
  'base_config.json',
  'adapter_config.json',
  'model.safetensors.index.json',
  ...copiedFiles,
];

const folderDescription = z.union([
  z.object({
    location: z.string(),
    names: z.array(z.string()),
    weightsBytes: z.number(),
    weightsDigest: z.string(),
    /** In base64. */
    files: z.partialRecord(z.enum(describedFiles), z.string()),
  }),
  /** A model that is `missing` or `unavailable` here may exist where the job will run. */
  z.object({ problem: z.string(), kind: z.enum(['invalid', 'missing', 'unavailable']) }),
]);
export type FolderDescription = z.output<typeof folderDescription>;

/**
 * Reads the small files of a model. Returns its problems instead of throwing them, so that all ranks report the same.
 * @param name `job:NAME`, an `s3://` URL or an absolute path
 * @param request undefined outside of a job
 */
export async function describeFolder(name: string, request?: EarlierModelRequest): Promise<FolderDescription> {
  try {
    const job = jobIn(name);
    if (job === undefined) return await readFolder(name);
    if (request === undefined) return { kind: 'invalid', problem: 'only a TrainingJob can name an earlier job' };
    const found = await finishedModel(job, request, defaultStorage);
    return 'location' in found ? await readFolder(found.location) : found;
  } catch (error) {
    const { message, cause } = error as Error;
    if (error instanceof ProgramError && !(error instanceof DataUnavailableError))
      return { kind: 'invalid', problem: message };
    const isPermanent = ['ENOENT', 'EACCES', 'NoSuchBucket', 'AccessDenied'].includes(codeOf(cause ?? error) ?? '');
    return { kind: isPermanent ? 'missing' : 'unavailable', problem: message };
  }
}

async function readFolder(location: string): Promise<FolderDescription> {
  const { names, fetch } = isS3(location) ? await openBucket(location) : await openRepository(location, undefined, {});
  if (names.length === 0) return { kind: 'missing', problem: `${location} has no files; check its path` };
  const files: Record<string, string> = {};
  for (const name of describedFiles.filter((each) => names.includes(each))) {
    const [path] = (await fetch([name])) as [string];
    const bytes = await sizeOf(path);
    checkSize(path, bytes);
    const content = Buffer.alloc(bytes);
    await defaultStorage.read(path, 0, content);
    files[name] = content.toString('base64');
  }
  const sizes = await Array.fromAsync(await fetch(names.filter(isWeights)), sizeOf);
  const weightsBytes = sizes.reduce((sum, bytes) => sum + bytes, 0);
  return { location, names: [...names], weightsBytes, weightsDigest: await digestWeights({ names, fetch }), files };
}

async function openBucket(location: string): Promise<Pick<Repository, 'names' | 'fetch'>> {
  const fetch = async (names: readonly string[]) => names.map((name) => joinLocation(location, name));
  return { names: await defaultStorage.list(location), fetch };
}

const sizeOf = async (path: string) => (await defaultStorage.stat(path))?.bytes ?? 0;

/** By name. A thread opens a model several times, and must see the same files. */
const described = new Map<string, Repository>();

/**
 * Opens the files of a model. The paths that `fetch` returns for weights may be `s3://` URLs.
 * @param name `owner/name` on the Hub, an absolute path, an `s3://` URL or `job:NAME`
 * @throws ProgramError if there is no such model
 */
export async function openModelFiles(name: string, revision?: string): Promise<Repository> {
  const job = jobIn(name);
  const needsDescription = job !== undefined || isS3(name) || (isAbsolute(name) && !existsSync(name));
  if (!needsDescription) return await openRepository(name, revision, process.env);
  if (revision !== undefined) throw modelError(name, 'only a model on the Hub has revisions; remove revision');
  const known = described.get(name);
  if (known !== undefined) return known;

  const answer = await askRank0('describeFolder', name);
  const folder = answer === undefined ? await describeFolder(name) : folderDescription.parse(JSON.parse(answer));
  if ('problem' in folder) {
    if (folder.kind === 'unavailable') throw new DataUnavailableError(`${name}: ${folder.problem}`, {});
    throw modelError(name, folder.problem);
  }
  const { location, files, ...listing } = folder;
  const contents = Object.entries(files).map(([file, base64 = '']) => [file, Buffer.from(base64, 'base64')] as const);
  const local = await storeFiles(new Map(contents));
  const fetch = async (names: readonly string[]) =>
    names.map((file) => local.get(file) ?? joinLocation(location, file));
  const repository = { ...listing, source: { name: location, ...(job !== undefined && { job }) }, fetch };
  described.set(name, repository).set(location, repository);
  return repository;
}

/** Writes files to a cache that all threads share, and returns their paths by name. */
export async function storeFiles(contents: ReadonlyMap<string, Uint8Array | string>): Promise<Map<string, string>> {
  const hash = createHash('sha256');
  for (const [name, content] of contents) hash.update(`${name} ${content.length} `).update(content);
  const cache = { root: tokenCacheDirectory(process.env), clock: Date.now };
  const folder = await cachedFolder(cache, hash.digest('hex'), async (partial) => {
    for (const [name, content] of contents) await writeFile(join(partial, name), content);
  });
  return new Map(Array.from(contents.keys(), (name) => [name, join(folder, name)]));
}

/**
 * Identifies the weights of a pretrained model: by their commit on the Hub, or by the sizes and some blocks of their
 * files in a folder, which may therefore be moved. Empty if they are unreadable, which loading them reports.
 */
export async function identifySource({ name, commit }: PretrainedSource): Promise<string> {
  if (commit !== undefined) return `${name}@${commit}`;
  try {
    const repository = await openModelFiles(name);
    return `a folder with weights ${repository.weightsDigest ?? (await digestWeights(repository))}`;
  } catch {
    return '';
  }
}

async function digestWeights({ names, fetch }: Pick<Repository, 'names' | 'fetch'>): Promise<string> {
  // A job may export its adapter into the folder of its base model.
  const weights = names.filter((file) => isWeights(file) && !file.startsWith('adapter_')).sort();
  return digestOf(await Array.fromAsync(await fetch(weights), sampleBlocks));
}

const blockBytes = 4096;
const blocksPerFile = 32;

async function sampleBlocks(path: string): Promise<unknown> {
  const bytes = await sizeOf(path);
  const checksumOfBlock = async (block: number) => {
    const content = Buffer.alloc(blockBytes);
    await defaultStorage.read(path, block * blockBytes, content);
    return checksumOf(content);
  };
  return [bytes, await Promise.all(spread(Math.ceil(bytes / blockBytes), blocksPerFile).map(checksumOfBlock))];
}
