import { createHash } from 'node:crypto';
import path from 'node:path';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { digestWeights } from '../checkpoint/digest.ts';
import type { History } from '../checkpoint/history.ts';
import { earlierJob, isNamedBy, missingJobMessage } from '../checkpoint/jobs.ts';
import { locateJobs } from '../checkpoint/locate.ts';
import { type CheckpointRequirements, type CheckpointSearch, readNewest } from '../checkpoint/read.ts';
import { type RunResult, readResult } from '../checkpoint/result.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import { changesBetween } from '../program/source-files.ts';
import { isS3, resolveLocation } from '../storage/location.ts';
import type { Context } from './context.ts';
import { jobStorage } from './job-storage.ts';
import { WorkerError } from './termination.ts';

/** Resolves checkpoint.directory to an `s3://` URL or an absolute path, relative to the volume. */
export function checkpointDirectory({ config, environment }: Pick<Context, 'config' | 'environment'>): string {
  return resolveLocation(environment.volume ?? '.', config.checkpoint.directory);
}

type Requirements = Omit<CheckpointRequirements, 'jobUid'>;

/** A rank's candidate initial state and its origin. */
export interface Restored {
  state: TrainingState;
  /** Set on rank 0 if an earlier attempt already finished training. */
  outcome?: RunResult | undefined;
  /** Checkpoint files of this job that cannot be resumed from. */
  unusable: readonly string[];
  /** The state comes from another job, whose checkpoint may be deleted before this job has written its own. */
  isFromOtherJob?: boolean;
  /** The job's directory has an intact file with the frozen weights of `state`. */
  isFrozenStored?: boolean;
  /** The history stored in the checkpoint. */
  history?: History | undefined;
}

/**
 * Finds this rank's initial state: the job's newest valid checkpoint, else that of checkpoint.resumeFrom, else
 * `initial`. Rank 0 is authoritative, and ranks with a different state later fetch it. Rank 0 throws WorkerError if the
 * checkpoint does not match the program or model, or if resumeFrom has no checkpoint.
 */
export async function restore(context: Context, requirements: Requirements): Promise<Restored> {
  const { config, log } = context;
  const { initial } = requirements;
  const own = await findCheckpoint(context, requirements, config.job);
  const unusable = own.skipped.map(({ file }) => file);
  const { resumeFrom } = config.checkpoint;
  const isOwn = own.newest !== undefined || resumeFrom === undefined;
  const found = isOwn ? own : await findInEarlierJob(context, requirements, resumeFrom);
  const isAccepted = config.checkpoint.acceptChangedProgram === true;
  const changes = found.newest === undefined ? [] : changesBetween(found.newest.program, context.program);
  const outcome = isOwn ? await outcomeOf(context, found) : undefined;
  const isFrozenStored = isOwn && found.frozenProblem === undefined;
  if (found.state !== undefined && outcome !== undefined)
    return { state: found.state, unusable, isFrozenStored, outcome };
  const problem = rejection(found, isAccepted ? [] : changes, isOwn ? config.job.name : resumeFrom);
  if (problem !== undefined) {
    if (config.rank !== 0) return { state: initial, unusable };
    throw configurationError(problem);
  }
  if (found.state === undefined || found.newest === undefined) return { state: initial, unusable };
  log.info(`resuming from the checkpoint of step ${found.state.step}${isOwn ? '' : ` of job ${resumeFrom}`}`);
  for (const change of changes) log.warn(`the training program has changed since that checkpoint: ${change}`);
  // A new job resets early stopping and tracks its own best model.
  const state = isOwn ? found.state : { ...found.state, earlyStopping: undefined };
  return { state, unusable, isFromOtherJob: !isOwn, isFrozenStored, history: found.newest.history };
}

/** The result of a run that finished with these weights. It stays valid if the program is edited later. */
async function outcomeOf(context: Context, { state, newest }: CheckpointSearch): Promise<RunResult | undefined> {
  const { config } = context;
  if (config.rank !== 0 || newest === undefined || state === undefined) return undefined;
  return await readResult(
    path.dirname(newest.path),
    { training: trainingDigest(config), weightsDigest: () => digestWeights(state) },
    jobStorage(context),
  );
}

/** Digest of spec.training. It must match across ranks. A saved result is reused only if its digest matches too. */
export function trainingDigest(config: WorkerConfig): string {
  return createHash('sha256').update(JSON.stringify(config.training)).digest('hex');
}

async function findCheckpoint(
  context: Context,
  requirements: Requirements,
  { uid: jobUid, directory = checkpointDirectory(context) }: { uid: string; directory?: string },
): Promise<CheckpointSearch> {
  const found = await readNewest(directory, { ...requirements, jobUid }, jobStorage(context));
  for (const { file, reason } of found.skipped) context.log.warn(`checkpoint ${file} is not used: ${reason}`);
  if (found.frozenProblem !== undefined)
    context.log.warn(`restored the checkpoint's frozen weights from the initial weights: ${found.frozenProblem}`);
  return found;
}

/**
 * Looks for a checkpoint of the job named by resumeFrom. Rank 0 throws a WorkerError if there is none to resume from.
 */
async function findInEarlierJob(context: Context, requirements: Requirements, name: string): Promise<CheckpointSearch> {
  const { namespace, uid } = context.config.job;
  const directory = checkpointDirectory(context);
  const storage = jobStorage(context);
  const job = isS3(name)
    ? (await locateJobs(name, storage)).find((stored) => isNamedBy(stored, name))
    : await earlierJob(directory, { namespace, name, uid }, storage);
  const found: CheckpointSearch =
    job === undefined ? { state: undefined, skipped: [] } : await findCheckpoint(context, requirements, job);
  if (found.newest !== undefined || context.config.rank !== 0) return found;
  const missing = isS3(name)
    ? `${name} has no checkpoint, or is neither DIRECTORY/models/NAMESPACE/NAME nor DIRECTORY/UID`
    : missingJobMessage(directory, { namespace, name });
  const why =
    job === undefined
      ? missing
      : `no checkpoint of job ${name} can be used: ${found.skipped.map(({ file, reason }) => `${path.basename(file)}: ${reason}`).join(', ')}`;
  const advice = 'correct checkpoint.resumeFrom or checkpoint.directory, or omit resumeFrom to start from scratch';
  throw configurationError({ reason: 'NothingToResume', message: `${why}; ${advice}` });
}

/**
 * Returns why the job must not resume from this checkpoint, or undefined. The failure is permanent, so the message
 * explains how a new job can resume.
 */
function rejection(
  { newest }: CheckpointSearch,
  changes: readonly string[],
  job: string,
): { reason: string; message: string } | undefined {
  if (newest === undefined) return undefined;
  const { path: file, step, mismatch } = newest;
  const again = `delete the job and apply it again with checkpoint.resumeFrom: ${job}`;
  if (changes.length > 0) {
    const message = `the training program has changed since step ${step}: ${changes.join(', ')}. To resume, ${again}, and with the old program or checkpoint.acceptChangedProgram: true`;
    return { reason: 'ProgramChanged', message };
  }
  if (mismatch === undefined) return undefined;
  const message = `checkpoint ${file} does not fit the model: ${mismatch}. To resume, ${again} and the old model; to start from scratch, omit resumeFrom`;
  return { reason: 'ModelChanged', message };
}

function configurationError(problem: { reason: string; message: string }): WorkerError {
  return new WorkerError({ class: 'configuration', ...problem, blamedRank: 0 });
}
