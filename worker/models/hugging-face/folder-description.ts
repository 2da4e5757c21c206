import { dirname } from 'node:path/posix';
import { z } from 'zod';
import { type EarlierModelRequest, finishedModel, jobIn } from '../../checkpoint/earlier-model.ts';
import type { Layout } from '../../checkpoint/format.ts';
import {
  modelDirectory,
  parseKeptDirectory,
  parseModelDirectory,
  permanentCopyOf,
} from '../../checkpoint/replaced-models.ts';
import { checksumOf, digestOf, spread } from '../../data/opened-inputs.ts';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { ProgramError } from '../../errors/program-error.ts';
import { isS3, joinLocation } from '../../io/storage/location.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import { codeOf } from '../../io/storage/storage-error.ts';
import { isCopiedFile, listModelFolder, type ModelLocation } from '../../program/pretrained.ts';
import { licenseOf } from './license.ts';
import { locateModel } from './locate-model.ts';
import { checkSize, copiedFilesAmong, isWeights, openRepository, type Repository } from './repository.ts';

/*
 * Every rank needs a model's config and tokenizer, but often only rank 0 mounts the volume with the model's folder. So
 * rank 0 reads the small files and sends them to all ranks as a folder description. The weights are not included. A
 * folder can be a local path, an S3 prefix, or the export of an earlier job.
 */

const configFiles = ['config.json', 'base_config.json', 'adapter_config.json', 'model.safetensors.index.json'];
const describedFile = z.string().refine((name) => configFiles.includes(name) || isCopiedFile(name));

export const folderDescription = z.union([
  z.object({
    location: z.string(),
    names: z.array(z.string()),
    weightsBytes: z.number(),
    weightsDigest: z.string(),
    /** What the model's `source` records besides its location. */
    origin: z.object({
      jobUid: z.string().optional(),
      jobDigest: z.string().optional(),
      license: z.object({ id: z.string(), name: z.string().optional() }).optional(),
    }),
    /** The content of each small file, in base64. */
    files: z.record(describedFile, z.string()),
  }),
  /** A failed read. If `kind` is `missing` or `unavailable`, another machine may still be able to read the model. */
  z.object({ problem: z.string(), kind: z.enum(['invalid', 'missing', 'unavailable']) }),
]);
export type FolderDescription = z.output<typeof folderDescription>;

/**
 * Reads the small files of a model. Returns errors instead of throwing them, so that all ranks can report them.
 * @param name `job:NAME`, an `s3://` URL or an absolute path
 * @param request undefined outside of a job
 * @param resumed returns the checkpoint from which the job resumes, if any
 */
export async function describeFolder(
  name: string,
  request?: EarlierModelRequest,
  resumed?: () => Promise<Layout | undefined>,
): Promise<FolderDescription> {
  try {
    const job = jobIn(name);
    if (job === undefined) return await readFolder(await keptFolder(name, request, resumed));
    if (request === undefined) return { kind: 'invalid', problem: 'only a TrainingJob can name an earlier job' };
    // An evaluation saves no checkpoint, so it need not find this folder again after the job has run anew.
    if (!request.exportsModel && job.endsWith('/best')) return await readBestFolder(dirname(job), request);
    const found =
      (await trainedOn(job, request, await resumed?.())) ?? (await finishedModel(job, request, defaultStorage));
    if ('problem' in found) return found;
    const { location, ...origin } = found;
    return await readFolder(location, origin);
  } catch (error) {
    const { message, cause } = error as Error;
    if (error instanceof ProgramError && !(error instanceof DataUnavailableError))
      return { kind: 'invalid', problem: message };
    const isPermanent = ['ENOENT', 'EACCES', 'NoSuchBucket', 'AccessDenied'].includes(codeOf(cause ?? error) ?? '');
    return { kind: isPermanent ? 'missing' : 'unavailable', problem: message };
  }
}

async function readBestFolder(job: string, request: EarlierModelRequest): Promise<FolderDescription> {
  const found = await finishedModel(job, request, defaultStorage);
  if ('problem' in found) return found;
  const location = joinLocation(found.location, 'best');
  if ((await defaultStorage.list(location)).length > 0) return await readFolder(location, { jobUid: found.jobUid });
  return { kind: 'missing', problem: `job ${job} has kept no best model; evaluate its last model instead` };
}

/**
 * If a stage names the folder of a job's model, finds the model of its checkpoint, which a rerun may have moved. A new
 * stage takes the model's permanent path, so that its exported adapter never names another model.
 */
async function keptFolder(
  name: string,
  request: EarlierModelRequest | undefined,
  resumed: (() => Promise<Layout | undefined>) | undefined,
): Promise<string> {
  const exported = parseModelDirectory(name);
  if (exported === undefined && parseKeptDirectory(name) === undefined) return name;
  const checkpoint = await resumed?.();
  const files = checkpoint?.identity?.baseFiles;
  if (files !== undefined || exported === undefined) {
    const located = await locateModel({ name }, files, { storages: [defaultStorage] });
    if (exported === undefined || parseModelDirectory(located) === undefined) return located;
  }
  // A job that names its own folder exports beside its base model, which therefore stays there.
  const isOfOtherJob = request?.exportsModel === true && exported.name !== request.job.name;
  return (isOfOtherJob ? await permanentCopyOf(name, defaultStorage) : undefined)?.location ?? name;
}

/** If a checkpoint is of a stage that started from `job`, finds that very model, although `job` may have run again. */
async function trainedOn(job: string, request: EarlierModelRequest, checkpoint: Layout | undefined) {
  const { source } = checkpoint?.model?.pretrained ?? {};
  const recorded = [source, source?.adapter].find((each) => each?.job === job);
  // With resumeFrom, the user may name the job that this one replaces. `finishedModel` refuses that.
  if (recorded === undefined || job === request.job.name) return undefined;
  const { jobUid, jobDigest } = recorded;
  const name = modelDirectory(request.directory, { ...request.job, name: job });
  const files = recorded === source ? checkpoint!.identity?.baseFiles : undefined;
  const located = await locateModel({ name, jobUid }, files, { storages: [defaultStorage] });
  // If that model has been deleted, the comparison with the checkpoint refuses the latest one, and says what to do.
  const isDeleted = (await defaultStorage.list(located)).length === 0;
  return { location: isDeleted ? name : located, jobUid, jobDigest };
}

async function readFolder(
  location: string,
  origin: Pick<ModelLocation, 'jobUid' | 'jobDigest'> = {},
): Promise<FolderDescription> {
  const { names, fetch } = isS3(location) ? await openBucket(location) : await openRepository(location, undefined, {});
  if (names.length === 0) return { kind: 'missing', problem: `${location} has no files; check its path` };
  const files: Record<string, string> = {};
  for (const name of [...configFiles.filter((each) => names.includes(each)), ...copiedFilesAmong(names)]) {
    const [path] = (await fetch([name])) as [string];
    const bytes = await sizeOf(path);
    checkSize(path, bytes);
    const content = Buffer.alloc(bytes);
    await defaultStorage.read(path, 0, content);
    files[name] = content.toString('base64');
  }
  const sizes = await Array.fromAsync(await fetch(names.filter(isWeights)), sizeOf);
  const weightsBytes = sizes.reduce((sum, bytes) => sum + bytes, 0);
  const weightsDigest = await digestWeights({ names, fetch });
  const license = await licenseOf({ names, fetch });
  return {
    location,
    names: [...names],
    weightsBytes,
    weightsDigest,
    origin: { ...origin, ...(license && { license }) },
    files,
  };
}

async function openBucket(location: string): Promise<Pick<Repository, 'names' | 'fetch'>> {
  const fetch = async (names: readonly string[]) => names.map((name) => joinLocation(location, name));
  return { names: await listModelFolder((subfolder) => defaultStorage.list(joinLocation(location, subfolder))), fetch };
}

const sizeOf = async (path: string) => (await defaultStorage.stat(path))?.bytes ?? 0;

export async function digestWeights({ names, fetch }: Pick<Repository, 'names' | 'fetch'>): Promise<string> {
  // Leave adapter files out of the digest. A job may export its adapter into the folder of its base model, and that
  // export must not change the base model's digest.
  const weights = names.filter((file) => isWeights(file) && !file.startsWith('adapter_') && !file.includes('/')).sort();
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
