import { basename } from 'node:path';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { z } from 'zod';
import { isS3, joinLocation } from '../io/storage/location.ts';
import type { ReadableFile } from '../io/storage/readable-file.ts';
import type { Storage } from '../io/storage/storage.ts';
import { codeOf } from '../io/storage/storage-error.ts';
import { listDirectory, modifiedMs, readJson, withFile } from './file.ts';
import { jobDirectory, jobFileName, listCheckpoints } from './job-directory.ts';
import { readHeader } from './tensor-file.ts';

/** Content of job.json: the job that the checkpoints belong to. */
export const jobFile = z.object({ namespace: z.string(), name: z.string(), uid: z.string() });
export type JobFile = z.output<typeof jobFile>;

export const jobFileOf = ({ job: { namespace, name, uid } }: WorkerConfig): JobFile => ({ namespace, name, uid });

/** Throws StorageError. */
export function readJob(jobPath: string, storage: Storage): Promise<JobFile | undefined> {
  return readJson(joinLocation(jobPath, jobFileName), jobFile, storage);
}

/** Lists the jobs in `directory`. Skips a subdirectory unless it is named after its job's UID. Throws StorageError. */
export async function listJobs(directory: string, storage: Storage): Promise<JobFile[]> {
  const jobs: JobFile[] = [];
  for (const jobUid of await listDirectory(directory, storage)) {
    const job = await readJob(jobDirectory({ directory, jobUid }), storage).catch((error: Error) => {
      // Skip unreadable directories, such as lost+found or another user's directory on a shared volume.
      if (codeOf(error.cause) !== 'EACCES') throw error;
      return undefined;
    });
    if (job?.uid === jobUid) jobs.push(job);
  }
  return jobs;
}

/** When a job saved its newest checkpoint, or undefined if it has none. */
export async function lastSavedMs(directory: string, jobUid: string, storage: Storage): Promise<number | undefined> {
  const checkpoints = await listCheckpoints({ directory, jobUid }, storage);
  const newestFirst = checkpoints.toSorted((a, b) => b.attempt - a.attempt || b.step - a.step);
  return await savedMsOf(
    newestFirst.map(({ path }) => path),
    storage,
  );
}

/**
 * When the newest intact one of these checkpoints was saved. File times count only if no header has a time, because in
 * a copied volume or bucket they tell only the order of the copying.
 */
export async function savedMsOf(newestFirst: readonly string[], storage: Storage): Promise<number | undefined> {
  const fileTimesMs: number[] = [];
  for (const path of newestFirst) {
    const time = await withFile(path, storage, recordedTime);
    if (typeof time === 'string') return Date.parse(time);
    const fileTimeMs = await modifiedMs(path, storage);
    if (fileTimeMs !== undefined) fileTimesMs.push(fileTimeMs);
  }
  return fileTimesMs.length === 0 ? undefined : Math.max(...fileTimesMs);
}

async function recordedTime(file: ReadableFile): Promise<string | undefined> {
  const layout = await readHeader(file);
  return layout.ok ? layout.value.history?.time : undefined;
}

export const isUid = (text: string): boolean => /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/.test(text);

/** Whether `resumeFrom` refers to this job, either by name or by a URL that ends with the job's name or UID. */
export function isNamedBy({ name, uid }: JobFile, resumeFrom: string): boolean {
  return [name, uid].includes(basename(resumeFrom));
}

/**
 * Returns the UID of the job named `name` that this job has waited for through spec.dependsOn. Undefined if the job has
 * not waited for that name, which then stands for the latest job that had it.
 */
export function awaitedUid({ dependencies }: Pick<WorkerConfig, 'dependencies'>, name: string): string | undefined {
  return dependencies?.find((dependency) => dependency.name === name)?.uid;
}

export function missingJobMessage(directory: string, { namespace, name }: Pick<JobFile, 'namespace' | 'name'>): string {
  return `no earlier job ${name} of namespace ${namespace} has a checkpoint in ${directory}; ${storageAdvice(directory)}`;
}

export function goneResultMessage(directory: string, { name, uid }: Pick<JobFile, 'name' | 'uid'>): string {
  const gone = `the result of job ${name} (UID ${uid}), which this job has waited for, is gone from ${directory}`;
  return `${gone}, or was never there; ${storageAdvice(directory)}`;
}

function storageAdvice(directory: string): string {
  return isS3(directory)
    ? 'both jobs need the same checkpoint.directory'
    : 'in a cluster both jobs need the same volume in checkpoint.volumeClaimName';
}

/**
 * Finds the latest job with the same namespace and name but another UID. Throws StorageError.
 * @param timeMsOf returns a job's time, or undefined to skip the job. Default: the time of its newest checkpoint.
 */
export async function earlierJob(
  directory: string,
  { namespace, name, uid }: JobFile,
  storage: Storage,
  timeMsOf = lastSavedMs,
): Promise<JobFile | undefined> {
  let last: { job: JobFile; timeMs: number } | undefined;
  for (const job of await listJobs(directory, storage)) {
    if (job.namespace !== namespace || job.name !== name || job.uid === uid) continue;
    const timeMs = await timeMsOf(directory, job.uid, storage);
    if (timeMs !== undefined && timeMs >= (last?.timeMs ?? 0)) last = { job, timeMs };
  }
  return last?.job;
}
