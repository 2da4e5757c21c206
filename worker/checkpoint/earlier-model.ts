import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { joinLocation } from '../io/storage/location.ts';
import type { Storage } from '../io/storage/storage.ts';
import { modifiedMs } from './file.ts';
import {
  attemptDirectory,
  jobDirectory,
  jobFileName,
  listAttempts,
  listCheckpoints,
  resultName,
} from './job-directory.ts';
import { awaitedUid, earlierJob, goneResultMessage, type JobFile, missingJobMessage } from './jobs.ts';
import { keptModelsOf, modelDirectory, ownerOf } from './replaced-models.ts';
import { readFinalReport } from './result.ts';

/** The name in `job:NAME`, or undefined if `source` is a path or URL. */
export function jobIn(source: string): string | undefined {
  return /^job:(.+)$/.exec(source)?.[1];
}

export interface EarlierModelRequest extends Pick<WorkerConfig, 'dependencies'> {
  /** The job's checkpoint.directory. */
  directory: string;
  job: JobFile;
  /** False if the job only evaluates. */
  exportsModel: boolean;
}

/** `jobDigest` is the digest of the job's final weights, as its result has it. */
export type EarlierModel =
  | { location: string; jobUid?: string; jobDigest?: string }
  | { problem: string; kind: 'invalid' | 'missing' };

/**
 * Finds the model that job `name` has exported. That is the job that this one has waited for, or else the latest job of
 * that name. Returns a problem if that job has not finished. Until then, its model folder may be empty, incomplete, or
 * left over from an older job with the same name.
 * @throws StorageError
 */
export async function finishedModel(
  name: string,
  request: EarlierModelRequest,
  storage: Storage,
): Promise<EarlierModel> {
  const { directory, job, exportsModel } = request;
  if (!/^[a-z0-9][a-z0-9.-]*$/.test(name)) {
    const problem = `it must name a job of namespace ${job.namespace}`;
    return { kind: 'invalid', problem: `${problem}; for a job of another namespace, give the folder of its model` };
  }
  if (name === job.name && exportsModel)
    return { kind: 'invalid', problem: 'this job would replace the model that it starts from; give it another name' };
  const location = modelDirectory(directory, { ...job, name });
  // A job that has begun to train needs no finished job, or it would fail if it restarted while job `name` runs again.
  if ((await listCheckpoints({ directory, jobUid: job.uid }, storage)).length > 0) return { location };

  const latest = await earlierJob(directory, { ...job, name }, storage, startedMs);
  const howToWait = `A job with steps: 0 saves no model. To wait for a job that trains, add { name: ${name} } to spec.dependsOn`;
  const awaited = awaitedUid(request, name);
  const uid = awaited ?? latest?.uid;
  if (uid === undefined)
    return { kind: 'missing', problem: `${missingJobMessage(directory, { ...job, name })}. ${howToWait}` };
  const result = await resultOf(directory, uid, storage);
  if (result?.hasModel === false) {
    const advice = `run hayate export ${name}, and name its output instead`;
    return { kind: 'missing', problem: `job ${name} has finished, but could not export its model; ${advice}` };
  }
  if (result !== undefined) {
    const origin = { jobUid: uid, ...(result.weightsDigest !== undefined && { jobDigest: result.weightsDigest }) };
    const kept = (await keptModelsOf(location, storage)).find(({ jobUid }) => jobUid === uid);
    if (kept?.isDeleted === false) return { location: kept.location, ...origin };
    const owner = await ownerOf(location, storage);
    const isReplaced =
      owner === undefined
        ? uid !== latest?.uid && (await hasChangedSince(location, result.finishedMs, storage))
        : owner !== uid;
    if (!isReplaced) return { location, ...origin };
    const problem = `the model of job ${name} (UID ${uid}), which this job has waited for, is gone: a later job of that name has replaced it`;
    return { kind: 'missing', problem: `${problem}; to start from the new model, delete this job and apply it again` };
  }
  if (awaited !== undefined) return { kind: 'missing', problem: goneResultMessage(directory, { name, uid }) };
  const hasOlderModel = (await storage.list(location)).length > 0;
  const alternative = hasOlderModel ? `, or name ${location} for the model of an older job of that name` : '';
  return {
    kind: 'missing',
    problem: `job ${name} has not finished: it is still running, or has failed. ${howToWait}${alternative}`,
  };
}

/** Returns undefined if the job has not finished. A job writes its result after it has exported its model. */
export async function resultOf(directory: string, jobUid: string, storage: Storage) {
  for (const attempt of await listAttempts({ directory, jobUid }, storage)) {
    const attemptPath = attemptDirectory({ directory, jobUid, attempt });
    const report = await readFinalReport(attemptPath, storage);
    if (report === undefined) continue;
    const finishedMs = (await modifiedMs(joinLocation(attemptPath, resultName), storage)) ?? 0;
    return {
      hasModel: report.model !== undefined,
      steps: report.steps,
      weightsDigest: report.weightsDigest,
      finishedMs,
    };
  }
  return undefined;
}

/**
 * Finds the job whose model is in the folder of `job`, unless that is `job` itself. A folder of an earlier release
 * names no job, and is taken for that of the latest result. Throws StorageError.
 */
export async function earlierExporter(directory: string, job: JobFile, storage: Storage): Promise<JobFile | undefined> {
  const uid = await ownerOf(modelDirectory(directory, job), storage);
  if (uid !== undefined) return uid === job.uid ? undefined : { ...job, uid };
  if ((await resultOf(directory, job.uid, storage))?.hasModel) return undefined;
  return await earlierJob(directory, job, storage, async (_, jobUid) => {
    const result = await resultOf(directory, jobUid, storage);
    return result?.hasModel ? result.finishedMs : undefined;
  });
}

async function hasChangedSince(folder: string, sinceMs: number, storage: Storage): Promise<boolean> {
  // An adapter's config is rewritten when its base model moves.
  const files = (await storage.list(folder)).filter((file) => file !== 'adapter_config.json');
  const timesMs = await Promise.all(files.map((file) => modifiedMs(joinLocation(folder, file), storage)));
  return timesMs.some((timeMs = 0) => timeMs > sinceMs);
}

/** When a job's latest attempt started. This is job.json's modification time, as each attempt rewrites that file. */
async function startedMs(directory: string, jobUid: string, storage: Storage): Promise<number> {
  return (await modifiedMs(joinLocation(jobDirectory({ directory, jobUid }), jobFileName), storage)) ?? 0;
}
