/* Connects the job's losses, the training loop that takes the checkpoints, and the saver that writes them. */
import { defaultStorage } from '../io/storage/open-storage.ts';
import type { Attempt } from './attempt.ts';
import type { StepEvent } from './compute/link.ts';
import { LossTracker } from './group/loss-tracker.ts';
import { jobStorage } from './state/job-storage.ts';
import { checkpointDirectory } from './state/restore.ts';
import type { Saver } from './state/saver.ts';

/** On rank 0, before training: counts the loss that has ended the previous attempt, if any. Throws StorageError. */
export async function beginExtraCheckpoints(attempt: Attempt, isFromSnapshot: boolean): Promise<void> {
  const { config, clock, log, retained } = attempt;
  const location = { directory: checkpointDirectory(attempt), jobUid: config.job.uid };
  retained.losses ??= new LossTracker({ ...location, clock, storage: defaultStorage });
  await retained.losses.begin(isFromSnapshot, jobStorage(attempt));
  if (retained.losses.nextExtra !== undefined)
    log.info('the job has lost work with a worker, so it saves extra checkpoints between the regular ones');
  planNext(attempt);
}

/** Queues a periodic checkpoint. On rank 0, the end of its write decides when the next extra checkpoint is due. */
export function saveCheckpoint(
  attempt: Attempt,
  saver: Saver,
  { state, pauseSeconds, isExtra = false }: Extract<StepEvent, { kind: 'checkpoint' }>,
): void {
  const { log, telemetry, validations, retained } = attempt;
  log.info(`copying the checkpoint of step ${state.step} took ${pauseSeconds.toFixed(3)} s`);
  saver.save(validations.attachTo(state), telemetry.history, isExtra);
  const writing = saver.flush().then(() => saver.savedStep >= state.step);
  void retained.losses?.measure(pauseSeconds, writing).then(() => planNext(attempt));
}

function planNext({ compute, telemetry, retained }: Attempt): void {
  const next = retained.losses?.nextExtra;
  if (next === undefined) return;
  telemetry.savesEvery(next.intervalSeconds);
  compute.planExtraCheckpoint(next);
}
