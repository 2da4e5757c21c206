import { realpath } from 'node:fs/promises';
import { isDeepStrictEqual } from 'node:util';
import { z } from 'zod';
import { isS3, joinLocation } from '../io/storage/location.ts';
import type { Entry, FileAccess, Storage } from '../io/storage/storage.ts';
import { codeOf } from '../io/storage/storage-error.ts';
import { entryFiles, listModelFolder, referenceFolder } from '../program/pretrained.ts';
import { readJson, withFile } from './file.ts';
import { jobDirectory } from './job-directory.ts';
import { isUid, type JobFile, jobFile, listJobs } from './jobs.ts';

/*
 * Later stages depend on the model of a job, and another job of the same name replaces models/NAMESPACE/NAME. So the
 * model is also kept in <job UID>/model: from the job's end if hard links make that free, and otherwise from just
 * before it is replaced. Then the UID is added to replaced/NAMESPACE/NAME.json, and the name is written to
 * replaced/<job UID>.json. These files let a reader find the copy from the name, and the name from the copy, without
 * listing a directory.
 */

type JobName = Pick<JobFile, 'namespace' | 'name'>;

/** The folder of the latest model that a job of this name has exported. */
export function modelDirectory(directory: string, { namespace, name }: JobName): string {
  return joinLocation(directory, 'models', namespace, name);
}

/** Reverses {@link modelDirectory}. `subfolder` is `best` or empty. Undefined for any other folder. */
export function parseModelDirectory(folder: string) {
  const [, directory, namespace, name, subfolder = ''] =
    /^(.+)\/models\/([^/]+)\/([^/]+)(?:\/(best))?\/?$/.exec(folder) ?? [];
  return directory === undefined ? undefined : { directory, namespace: namespace!, name: name!, subfolder };
}

export const keptModelDirectory = (directory: string, jobUid: string) =>
  joinLocation(jobDirectory({ directory, jobUid }), 'model');

/** Reverses {@link keptModelDirectory}. `subfolder` is `best` or empty. Undefined for any other folder. */
export function parseKeptDirectory(folder: string) {
  const [, directory, jobUid = '', subfolder = ''] = /^(.+)\/([\w-]+)\/model(?:\/(best))?\/?$/.exec(folder) ?? [];
  return directory !== undefined && isUid(jobUid) ? { directory, jobUid, subfolder } : undefined;
}

const nameFile = (directory: string, jobUid: string) => joinLocation(directory, 'replaced', `${jobUid}.json`);

/** The folder in models/ to which a job has exported its kept model. Throws StorageError. */
export async function exportFolderOf(
  directory: string,
  jobUid: string,
  storage: FileAccess,
): Promise<string | undefined> {
  const job = await readJson(nameFile(directory, jobUid), jobFile, storage);
  return job && modelDirectory(directory, job);
}

/*
 * A folder names its job in its HTML report. Every release overwrites that file with each model, and none passes its
 * content on to a later stage, so the UID never outlives its model, even after a rollback.
 */
export const pageName = 'index.html';
export const ownerTag = (jobUid: string): string => `<meta name="hayate-job-uid" content="${jobUid}">`;
const pageHeadBytes = 1024;

/** The UID of the job whose model is in `folder`. Undefined if the folder does not say. Throws StorageError. */
export async function ownerOf(folder: string, storage: FileAccess): Promise<string | undefined> {
  const head = Buffer.alloc(pageHeadBytes);
  await withFile(joinLocation(folder, pageName), storage, (page) => page.read(0, head));
  return /<meta name="hayate-job-uid" content="([\w-]+)">/.exec(head.toString())?.[1];
}

/** Whether `folder` has a whole model. Throws StorageError. */
async function hasModel(folder: string, storage: FileAccess): Promise<boolean> {
  const entries = await Promise.all(entryFiles.map((name) => storage.stat(joinLocation(folder, name))));
  return entries.some((entry) => entry !== undefined);
}

const listFile = (directory: string, { namespace, name }: JobName) =>
  joinLocation(directory, 'replaced', namespace, `${name}.json`);

/** The UIDs are validated because they become paths. */
const replacedList = z.object({ jobUids: z.array(z.string().regex(/^[\w-]+$/)) });

async function replacedUids(directory: string, job: JobName, storage: FileAccess): Promise<string[]> {
  return (await readJson(listFile(directory, job), replacedList, storage))?.jobUids ?? [];
}

export interface KeptModel {
  jobUid: string;
  location: string;
  /** Whether the user has deleted the copy, or the job's whole directory. */
  isDeleted: boolean;
}

/** The kept models that `folder` holds or has held, newest first. Throws StorageError. */
export async function keptModelsOf(folder: string, storage: FileAccess): Promise<KeptModel[]> {
  const parsed = parseModelDirectory(folder);
  if (parsed === undefined) return [];
  const { directory, subfolder } = parsed;
  const kept: KeptModel[] = [];
  for (const jobUid of await replacedUids(directory, parsed, storage)) {
    const copy = keptModelDirectory(directory, jobUid);
    kept.unshift({ jobUid, location: joinLocation(copy, subfolder), isDeleted: !(await hasModel(copy, storage)) });
  }
  return kept;
}

/** Gives the model that `job` has just exported its permanent path, if that takes no space. */
export async function linkModel(directory: string, job: JobFile, storage: Storage): Promise<void> {
  const folder = modelDirectory(directory, job);
  const kept = keptModelDirectory(directory, job.uid);
  for (const { name } of await modelFiles(folder, storage)) {
    if (await storage.link(joinLocation(folder, name), joinLocation(kept, name))) continue;
    return await removeKeptModel(directory, job.uid, storage);
  }
  await register(directory, job, storage);
}

/** Removes the {@link entryFiles} first, so that what a crash leaves does not load. */
export async function removeKeptModel(directory: string, jobUid: string, storage: Storage): Promise<void> {
  const kept = keptModelDirectory(directory, jobUid);
  for (const name of await storage.list(kept))
    if (entryFiles.includes(name)) await storage.remove(joinLocation(kept, name));
  await storage.removeDirectory(kept, { recursive: true });
}

/**
 * Copies the model of the job `owner` into that job's directory, unless it is there, and makes the exported adapters
 * for it name the copy.
 */
export async function keepModel(
  directory: string,
  owner: JobFile,
  storage: Storage,
  onProgress: (bytes: number, totalBytes: number) => void,
): Promise<void> {
  const folder = modelDirectory(directory, owner);
  const kept = keptModelDirectory(directory, owner.uid);
  const isRegistered = (await replacedUids(directory, owner, storage)).includes(owner.uid);
  // An export that was interrupted has left no model, or, in a folder that names no job, perhaps its own.
  const mayBeReplaced = isRegistered && (await ownerOf(folder, storage)) !== owner.uid;
  if (mayBeReplaced || !(await hasModel(folder, storage))) return;
  const files = isRegistered && (await hasModel(kept, storage)) ? [] : await modelFiles(folder, storage);
  const totalBytes = files.reduce((sum, { bytes }) => sum + bytes, 0);
  let doneBytes = 0;
  for (const { name, bytes } of files) {
    await storage.copy(joinLocation(folder, name), joinLocation(kept, name));
    doneBytes += bytes;
    onProgress(doneBytes, totalBytes);
  }
  for (const exported of await exportsIn(directory, owner.namespace, storage))
    await redirectAdapter(exported, { folder, kept }, storage).catch((error: Error) => {
      // The adapter may belong to another user of a shared volume. Its digests still reveal a wrong base model.
      if (codeOf(error.cause ?? error) !== 'EACCES') throw error;
    });
  await register(directory, owner, storage);
}

async function register(directory: string, { namespace, name, uid }: JobFile, storage: Storage): Promise<void> {
  const job = { namespace, name, uid };
  await storage.write(nameFile(directory, uid), [jsonOf(job)]);
  const jobUids = await replacedUids(directory, job, storage);
  if (!jobUids.includes(uid)) await storage.write(listFile(directory, job), [jsonOf({ jobUids: [...jobUids, uid] })]);
}

/** Returns the kept copy of the model that `folder` holds now, unless someone has changed the folder's files. */
export async function permanentCopyOf(folder: string, storage: Storage): Promise<KeptModel | undefined> {
  const parsed = parseModelDirectory(folder);
  const owner = parsed && (await ownerOf(modelDirectory(parsed.directory, parsed), storage));
  const kept = (await keptModelsOf(folder, storage)).find(({ jobUid }) => jobUid === owner);
  if (kept === undefined) return undefined;
  const [original, copy] = await Promise.all([folder, kept.location].map((each) => filesOf(each, '', storage)));
  return isDeepStrictEqual(original, copy) ? kept : undefined;
}

const jsonOf = (value: object) => Buffer.from(`${JSON.stringify(value, null, 2)}\n`);

/** Lists a model's files with its {@link entryFiles} last, so that an unfinished copy does not load. */
async function filesOf(folder: string, part: string, storage: Storage): Promise<(Entry & { name: string })[]> {
  const names = await listModelFolder((subfolder) => storage.list(joinLocation(folder, part, subfolder)));
  const ordered = names.toSorted().sort((a, b) => entryFiles.indexOf(a) - entryFiles.indexOf(b));
  const files = await Array.fromAsync(ordered, async (name) => {
    const entry = await storage.stat(joinLocation(folder, part, name));
    return entry?.kind === 'file' ? [{ ...entry, name: joinLocation(part, name) }] : [];
  });
  return files.flat();
}

const modelFiles = async (folder: string, storage: Storage) => [
  ...(await filesOf(folder, 'best', storage)),
  ...(await filesOf(folder, '', storage)),
];

/** The folders in which the jobs of a namespace may have a model. */
async function exportsIn(directory: string, namespace: string, storage: Storage): Promise<string[]> {
  const jobs = (await listJobs(directory, storage)).filter((job) => job.namespace === namespace);
  const names = await storage.list(joinLocation(directory, 'models', namespace));
  const latest = names.map((name) => modelDirectory(directory, { namespace, name }));
  const former = jobs.map(({ uid }) => keptModelDirectory(directory, uid));
  const parts = ['', 'best'].flatMap((part) => [part, joinLocation(part, referenceFolder)]);
  return [...latest, ...former].flatMap((folder) => parts.map((part) => joinLocation(folder, part)));
}

const adapterConfig = z.looseObject({ base_model_name_or_path: z.string() });

async function redirectAdapter(exported: string, { folder, kept }: { folder: string; kept: string }, storage: Storage) {
  const file = joinLocation(exported, 'adapter_config.json');
  const config = await readJson(file, adapterConfig, storage);
  if (config === undefined) return;
  for (const part of ['', 'best'])
    if (await isSameFolder(config.base_model_name_or_path, joinLocation(folder, part)))
      await storage.write(file, [jsonOf({ ...config, base_model_name_or_path: joinLocation(kept, part) })]);
}

/** Each local run reaches the volume through a link of its own, so paths are compared by their targets. */
async function isSameFolder(named: string, folder: string): Promise<boolean> {
  if (isS3(named) || isS3(folder)) return joinLocation(named, '/') === joinLocation(folder, '/');
  const [a, b] = await Promise.all([named, folder].map((path) => realpath(path).catch(() => path)));
  return a === b;
}
