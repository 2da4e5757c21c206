import { realpath } from 'node:fs/promises';
import { z } from 'zod';
import { isS3, joinLocation } from '../io/storage/location.ts';
import type { FileAccess, Storage } from '../io/storage/storage.ts';
import { codeOf } from '../io/storage/storage-error.ts';
import { entryFiles, listModelFolder, referenceFolder } from '../program/pretrained.ts';
import { readJson } from './file.ts';
import { jobDirectory, jobFileName } from './job-directory.ts';
import { type JobFile, listJobs } from './jobs.ts';

/*
 * Later stages depend on the model of a job. So before another job of the same name replaces models/NAMESPACE/NAME,
 * that model is copied to <job UID>/model. Then the UID is added to replaced/NAMESPACE/NAME.json. That list marks the
 * copy as complete, and lets a reader find it without listing a directory.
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
  /** Whether the user has deleted the job's directory, and the model with it. */
  isDeleted: boolean;
}

/** The models that `folder` has held before, newest first. Throws StorageError. */
export async function formerModelsOf(folder: string, storage: FileAccess): Promise<KeptModel[]> {
  const parsed = parseModelDirectory(folder);
  if (parsed === undefined) return [];
  const { directory, subfolder } = parsed;
  const kept: KeptModel[] = [];
  for (const jobUid of await replacedUids(directory, parsed, storage)) {
    const jobFile = joinLocation(jobDirectory({ directory, jobUid }), jobFileName);
    const location = joinLocation(keptModelDirectory(directory, jobUid), subfolder);
    kept.unshift({ jobUid, location, isDeleted: (await storage.stat(jobFile)) === undefined });
  }
  return kept;
}

/**
 * Copies the model of the job `owner` into that job's directory, and makes the exported adapters for it name the copy.
 * Does nothing if that has been done, because the folder may then hold another model.
 */
export async function keepModel(
  directory: string,
  owner: JobFile,
  storage: Storage,
  onProgress: (bytes: number, totalBytes: number) => void,
): Promise<void> {
  const jobUids = await replacedUids(directory, owner, storage);
  if (jobUids.includes(owner.uid)) return;
  const folder = modelDirectory(directory, owner);
  const kept = keptModelDirectory(directory, owner.uid);
  const files = [...(await filesOf(folder, 'best', storage)), ...(await filesOf(folder, '', storage))];
  if (files.length === 0) return;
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
  await storage.write(listFile(directory, owner), [jsonOf({ jobUids: [...jobUids, owner.uid] })]);
}

const jsonOf = (value: object) => Buffer.from(`${JSON.stringify(value, null, 2)}\n`);

/** Lists a model's files with its {@link entryFiles} last, so that an unfinished copy does not load. */
async function filesOf(folder: string, part: string, storage: Storage): Promise<{ name: string; bytes: number }[]> {
  const names = await listModelFolder((subfolder) => storage.list(joinLocation(folder, part, subfolder)));
  const ordered = names.toSorted((a, b) => entryFiles.indexOf(a) - entryFiles.indexOf(b));
  const files = await Array.fromAsync(ordered, async (name) => {
    const entry = await storage.stat(joinLocation(folder, part, name));
    return entry?.kind === 'file' ? [{ name: joinLocation(part, name), bytes: entry.bytes }] : [];
  });
  return files.flat();
}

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
