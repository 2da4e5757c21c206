import type { NamespaceJobs } from '@hayate/crds/worker-config.ts';
import { joinLocation } from '../storage/location.ts';
import type { Storage } from '../storage/storage.ts';
import { modifiedMs } from './file.ts';
import { jobDirectory, jobFileName } from './job-directory.ts';
import { isNamedBy, type JobFile, listJobs } from './jobs.ts';

/** Marker file in a job's directory. Its mtime records when a worker first found the job missing from the cluster. */
const markerName = 'job-is-deleted';

/** Action on a job's directory. `mark` writes the marker file; `unmark` removes it because the job still exists. */
export type CleanupAction = 'keep' | 'unmark' | 'mark' | 'delete';

/** The job that runs the cleanup, and the other jobs in its namespace. */
export interface CurrentJob extends NamespaceJobs {
  namespace: string;
  uid: string;
  /** checkpoint.resumeFrom. The checkpoints of the jobs that it names are kept. */
  resumeFrom?: string | undefined;
}

/**
 * Decides what a starting worker does with the checkpoints of another job. It deletes them only if that job set
 * `checkpoint.ttlSecondsAfterDeleted`, belonged to the same cluster and namespace, was created before the worker's own
 * job, and has been missing for that time.
 * @param missingSeconds time since a worker first found the job missing; undefined if none has
 */
export function cleanupAction(
  job: JobFile,
  current: Omit<CurrentJob, 'uid'>,
  missingSeconds: number | undefined,
): CleanupAction {
  const { ttlSecondsAfterDeleted: ttl, createdTime } = job;
  if (job.clusterUid !== current.clusterUid || job.namespace !== current.namespace) return 'keep';
  if (current.jobUids.includes(job.uid)) return missingSeconds === undefined ? 'keep' : 'unmark';
  if (ttl === undefined || createdTime === undefined) return 'keep';
  if (Date.parse(createdTime) >= Date.parse(current.createdTime)) return 'keep';
  if (missingSeconds === undefined) return 'mark';
  return missingSeconds >= ttl && !isNamedBy(job, current.resumeFrom ?? '') ? 'delete' : 'keep';
}

/**
 * Deletes expired checkpoints according to {@link cleanupAction} and returns the affected jobs. Compares only file
 * mtimes, so clock skew between nodes does not matter. Throws StorageError or a file system error.
 */
export async function cleanUp(directory: string, current: CurrentJob, storage: Storage): Promise<JobFile[]> {
  const deleted: JobFile[] = [];
  // This attempt has just written job.json, so its mtime serves as the current time.
  const nowMs = await modifiedMs(joinLocation(jobDirectory({ directory, jobUid: current.uid }), jobFileName), storage);
  for (const job of nowMs === undefined ? [] : await listJobs(directory, storage)) {
    const jobPath = jobDirectory({ directory, jobUid: job.uid });
    const marker = joinLocation(jobPath, markerName);
    const sinceMs = await modifiedMs(marker, storage);
    switch (cleanupAction(job, current, sinceMs === undefined ? undefined : ((nowMs ?? 0) - sinceMs) / 1000)) {
      case 'unmark':
        await storage.remove(marker);
        break;
      case 'mark':
        await storage.write(marker, []);
        break;
      case 'delete':
        await remove(jobPath, storage);
        deleted.push(job);
        break;
      case 'keep':
    }
  }
  return deleted;
}

/** Deletes a job's directory. job.json is deleted last, so that the next worker can resume an interrupted removal. */
async function remove(jobPath: string, storage: Storage): Promise<void> {
  for (const name of await storage.list(jobPath)) {
    if (name !== jobFileName) await storage.removeDirectory(joinLocation(jobPath, name), { recursive: true });
  }
  await storage.removeDirectory(jobPath, { recursive: true });
}
