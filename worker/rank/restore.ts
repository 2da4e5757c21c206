import { createHash } from 'node:crypto';
import path from 'node:path';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { Convolutions } from '../checkpoint/convolutions.ts';
import { digestState } from '../checkpoint/digest.ts';
import { disk } from '../checkpoint/directory.ts';
import type { History } from '../checkpoint/history.ts';
import { earlierJob, missingJob } from '../checkpoint/jobs.ts';
import { type Outcome, readOutcome } from '../checkpoint/outcome.ts';
import { type Found, readConvolutions, readNewest } from '../checkpoint/read.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import { changesBetween } from '../program/source-files.ts';
import type { Context } from './context.ts';
import { WorkerError } from './termination.ts';

/** checkpoint.directory as an absolute path. On one machine a relative one counts from the run's volume. */
export function checkpointDirectory({ config, environment }: Pick<Context, 'config' | 'environment'>): string {
  return path.resolve(environment.volume ?? '.', config.checkpoint.directory);
}

/** The state that a rank would start from, and where it came from. */
export interface Restored {
  state: TrainingState;
  /** Set if an earlier attempt of the job finished the training, so that nothing is left to do. Only rank 0 sets it. */
  outcome?: Outcome | undefined;
  /** Checkpoint files of this job that cannot be resumed from. */
  unusable: readonly string[];
  /** The state comes from another job, whose checkpoint may be deleted before this job has written its own. */
  isBorrowed?: boolean;
  /** Of the training that came to this state. */
  history?: History | undefined;
}

/**
 * Finds the state that this rank would start from: the newest valid checkpoint of its own job, else of the job named by
 * checkpoint.resumeFrom, else `initial`. Rank 0 decides for all ranks: it throws a WorkerError if the checkpoint does not fit
 * the program or the model, or if resumeFrom leads to none. Other ranks then receive rank 0's state if theirs differs.
 */
export async function restore(context: Context, initial: TrainingState, steps: number): Promise<Restored> {
  const { config, log } = context;
  const own = await look(context, initial, steps, config.job.uid);
  const unusable = own.skipped.map(({ file }) => file);
  const { resumeFrom } = config.checkpoint;
  const isOwn = own.newest !== undefined || resumeFrom === undefined;
  const found = isOwn ? own : await lookAtEarlier(context, initial, steps, resumeFrom);
  const isAccepted = config.checkpoint.acceptChangedProgram === true;
  const changes = found.newest === undefined ? [] : changesBetween(found.newest.program, context.program);
  const outcome = isOwn ? await outcomeOf(config, found) : undefined;
  if (found.state !== undefined && outcome !== undefined) return { state: found.state, unusable, outcome };
  const problem = refusal(found, isAccepted ? [] : changes, isOwn ? config.job.name : resumeFrom);
  if (problem !== undefined) {
    if (config.rank !== 0) return { state: initial, unusable };
    throw refused(problem);
  }
  if (found.state === undefined || found.newest === undefined) return { state: initial, unusable };
  log.info(`resumes from the checkpoint of step ${found.state.step}${isOwn ? '' : ` of job ${resumeFrom}`}`);
  for (const change of changes) log.warn(`the training program has changed since that checkpoint: ${change}`);
  // Another job judges its models anew, and keeps the best of its own.
  const state = isOwn ? found.state : { ...found.state, earlyStopping: undefined };
  return { state, unusable, isBorrowed: !isOwn, history: found.newest.history };
}

/**
 * How convolutions were computed at the newest checkpoint of this training, or of the one in checkpoint.resumeFrom.
 * Only rank 0 knows. Checkpoints that cannot be read are reported later, by {@link restore}.
 */
export async function convolutionsBefore(context: Context): Promise<Convolutions | undefined> {
  const { rank, job, checkpoint } = context.config;
  if (rank !== 0) return undefined;
  const directory = checkpointDirectory(context);
  try {
    const own = await readConvolutions({ directory, jobUid: job.uid }, disk);
    if (own !== undefined || checkpoint.resumeFrom === undefined) return own;
    const earlier = await earlierJob(directory, { ...job, name: checkpoint.resumeFrom }, disk);
    return earlier && (await readConvolutions({ directory, jobUid: earlier.uid }, disk));
  } catch {
    return undefined;
  }
}

/** The outcome of a training that had finished with these weights. It holds even if the program was edited later. */
async function outcomeOf(config: WorkerConfig, { state, newest }: Found): Promise<Outcome | undefined> {
  if (config.rank !== 0 || newest === undefined || state === undefined) return undefined;
  return await readOutcome(
    path.dirname(newest.path),
    { training: trainingDigest(config), weightsDigest: async () => (await digestState(state)).weights },
    disk,
  );
}

/** Digest of spec.training. It must be the same on all ranks, and an earlier outcome counts only if it has the same. */
export function trainingDigest(config: WorkerConfig): string {
  return createHash('sha256').update(JSON.stringify(config.training)).digest('hex');
}

async function look(context: Context, initial: TrainingState, steps: number, jobUid: string): Promise<Found> {
  const wanted = { jobUid, initial, steps };
  const found = await readNewest(checkpointDirectory(context), wanted, disk);
  for (const { file, reason } of found.skipped) context.log.warn(`checkpoint ${file} is not used: ${reason}`);
  return found;
}

/** Looks for a checkpoint of the job named by resumeFrom. Rank 0 throws a WorkerError if there is none to resume from. */
async function lookAtEarlier(context: Context, initial: TrainingState, steps: number, name: string): Promise<Found> {
  const { namespace, uid } = context.config.job;
  const directory = checkpointDirectory(context);
  const job = await earlierJob(directory, { namespace, name, uid }, disk);
  const found: Found =
    job === undefined ? { state: undefined, skipped: [] } : await look(context, initial, steps, job.uid);
  if (found.newest !== undefined || context.config.rank !== 0) return found;
  const why =
    job === undefined
      ? missingJob(directory, { namespace, name })
      : `no checkpoint of job ${name} can be used: ${found.skipped.map(({ file, reason }) => `${path.basename(file)}: ${reason}`).join(', ')}`;
  const advice = 'correct checkpoint.resumeFrom or checkpoint.directory, or leave resumeFrom out to start anew';
  throw refused({ reason: 'NothingToResume', message: `${why}; ${advice}` });
}

/**
 * Why the training must not resume from this checkpoint; undefined if it may. The job then fails for good, so the message
 * tells how a new job can resume.
 */
function refusal(
  { newest }: Found,
  changes: readonly string[],
  job: string,
): { reason: string; message: string } | undefined {
  if (newest === undefined) return undefined;
  const { path: file, step, mismatch } = newest;
  const again = `delete the job and apply it again with checkpoint.resumeFrom: ${job}`;
  if (changes.length > 0) {
    const message = `the training program is not the one that came to step ${step}: ${changes.join(', ')}. To go on from there, ${again}, and with the old program or checkpoint.acceptChangedProgram: true`;
    return { reason: 'ProgramChanged', message };
  }
  if (mismatch === undefined) return undefined;
  const message = `checkpoint ${file} does not fit the model: ${mismatch}. To go on from there, ${again} and the old model; to start anew, leave resumeFrom out`;
  return { reason: 'ModelChanged', message };
}

function refused(problem: { reason: string; message: string }): WorkerError {
  return new WorkerError({ class: 'configuration', ...problem, blamedRank: 0 });
}
