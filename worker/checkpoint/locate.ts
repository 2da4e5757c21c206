import path from 'node:path';
import { joinLocation } from '../io/storage/location.ts';
import type { Storage } from '../io/storage/storage.ts';
import { findBestModel } from './best.ts';
import { listCheckpoints } from './job-directory.ts';
import { type JobFile, lastSavedMs, listJobs, readJob } from './jobs.ts';

export interface StoredJob extends JobFile {
  directory: string;
  /** The job's checkpoints and its best model. */
  files: string[];
}

/**
 * Finds jobs by reading their job.json files, so no cluster is needed. If several jobs have the same name, returns only
 * the job that saved last.
 * @param location a `checkpoint.directory`, or its subdirectory `<job UID>` or `models/<namespace>/<name>`
 * @throws StorageError
 */
export async function locateJobs(location: string, storage: Storage, exceptUid?: string): Promise<StoredJob[]> {
  const { directory, jobs } = await candidates(joinLocation(location, '.'), storage);
  const latest = new Map<string, { job: StoredJob; savedMs: number }>();
  for (const job of jobs.filter(({ uid }) => uid !== exceptUid)) {
    const key = `${job.namespace}/${job.name}`;
    const savedMs = await lastSavedMs(directory, job.uid, storage);
    if (savedMs === undefined || savedMs < (latest.get(key)?.savedMs ?? 0)) continue;
    const files = (await listCheckpoints({ directory, jobUid: job.uid }, storage)).map((file) => file.path);
    const best = await findBestModel({ directory, jobUid: job.uid }, storage);
    latest.set(key, { job: { ...job, directory, files: files.concat(best ?? []) }, savedMs });
  }
  return [...latest.values()].map(({ job }) => job);
}

async function candidates(location: string, storage: Storage): Promise<{ directory: string; jobs: JobFile[] }> {
  const own = await readJob(location, storage);
  if (own !== undefined) return { directory: path.dirname(location), jobs: [own] };
  const jobs = await listJobs(location, storage);
  const [, directory, namespace, name] = /^(.*[^/])\/models\/([^/]+)\/([^/]+)$/.exec(location) ?? [];
  if (jobs.length > 0 || directory === undefined) return { directory: location, jobs };
  const all = await listJobs(directory, storage);
  return { directory, jobs: all.filter((job) => job.namespace === namespace && job.name === name) };
}
