import { joinLocation } from '../io/storage/location.ts';
import type { Storage } from '../io/storage/storage.ts';
import { modifiedMs } from './file.ts';
import { attemptDirectory, jobDirectory, jobFileName, listAttempts, listCheckpoints } from './job-directory.ts';
import { earlierJob, type JobFile, missingJobMessage } from './jobs.ts';
import { readFinalReport } from './result.ts';

/** The name in `job:NAME`, or undefined if `source` is a path or URL. */
export function jobIn(source: string): string | undefined {
  return /^job:(.+)$/.exec(source)?.[1];
}

/** The folder for a job's exported model. A later job with the same name overwrites the model. */
export function modelDirectory(directory: string, { namespace, name }: Pick<JobFile, 'namespace' | 'name'>): string {
  return joinLocation(directory, 'models', namespace, name);
}

export interface EarlierModelRequest {
  /** The job's checkpoint.directory. */
  directory: string;
  job: JobFile;
  /** False if the job only evaluates. */
  exportsModel: boolean;
}

export type EarlierModel = { location: string } | { problem: string; kind: 'invalid' | 'missing' };

/**
 * Finds the model that the latest job named `name` has exported. Returns a problem if that job has not finished. Until
 * then, its model folder may be empty, incomplete, or left over from an older job with the same name.
 * @throws StorageError
 */
export async function finishedModel(
  name: string,
  { directory, job, exportsModel }: EarlierModelRequest,
  storage: Storage,
): Promise<EarlierModel> {
  if (!/^[a-z0-9][a-z0-9.-]*$/.test(name)) {
    const problem = `it must name a job of namespace ${job.namespace}`;
    return { kind: 'invalid', problem: `${problem}; for a job of another namespace, give the folder of its model` };
  }
  if (name === job.name && exportsModel)
    return { kind: 'invalid', problem: 'this job would replace the model that it starts from; give it another name' };
  const location = modelDirectory(directory, { ...job, name });
  // If this job already has a checkpoint, do not check that job `name` has finished. Otherwise, this job would fail if
  // it restarted while job `name` was being run again.
  if ((await listCheckpoints({ directory, jobUid: job.uid }, storage)).length > 0) return { location };

  const latest = await earlierJob(directory, { ...job, name }, storage, startedMs);
  const howToWait = `A job with steps: 0 saves no model. To wait for a job that trains, add { name: ${name} } to spec.dependsOn`;
  if (latest === undefined)
    return { kind: 'missing', problem: `${missingJobMessage(directory, { ...job, name })}. ${howToWait}` };
  const place = { directory, jobUid: latest.uid };
  const reports = await Array.fromAsync(await listAttempts(place, storage), (attempt) =>
    readFinalReport(attemptDirectory({ ...place, attempt }), storage),
  );
  const report = reports.find((each) => each !== undefined);
  if (report?.model !== undefined) return { location };
  if (report !== undefined) {
    const advice = `run hayate export ${name}, and name its output instead`;
    return { kind: 'missing', problem: `job ${name} has finished, but could not export its model; ${advice}` };
  }
  const hasOlderModel = (await storage.list(location)).length > 0;
  const alternative = hasOlderModel ? `, or name ${location} for the model of an older job of that name` : '';
  return {
    kind: 'missing',
    problem: `job ${name} has not finished: it is still running, or has failed. ${howToWait}${alternative}`,
  };
}

/** When a job's latest attempt started. This is job.json's modification time, as each attempt rewrites that file. */
async function startedMs(directory: string, jobUid: string, storage: Storage): Promise<number> {
  return (await modifiedMs(joinLocation(jobDirectory({ directory, jobUid }), jobFileName), storage)) ?? 0;
}
