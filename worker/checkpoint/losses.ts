/* A job's lost workers, and how often it therefore saves. See docs/design/state-and-checkpoints.md. */
import type { FailureClass } from '@hayate/crds/exit-codes.ts';
import { z } from 'zod';
import type { Termination } from '../errors/termination.ts';
import { joinLocation } from '../io/storage/location.ts';
import type { Storage } from '../io/storage/storage.ts';
import { readJson } from './file.ts';
import { type JobLocation, jobDirectory, lossesName } from './job-directory.ts';

const lossRecord = z.object({
  /** How often a lost worker has sent the job back to a checkpoint, or to its start. */
  losses: z.int().min(0),
  /** The training time of all attempts, including the work that was lost. */
  trainingSeconds: z.number().min(0),
  /** The pause and the write of each of the latest checkpoints. */
  costsSeconds: z.array(z.number().min(0)),
  /**
   * Set when an attempt starts to train, and removed when it ends without losing a worker. A lost rank 0 can write
   * nothing, so a loss is known by what is left.
   */
  openAttempt: z.object({ hasSaved: z.boolean() }).optional(),
});
export type LossRecord = z.output<typeof lossRecord>;

const noLosses: LossRecord = { losses: 0, trainingSeconds: 0, costsSeconds: [] };

const fileOf = (location: JobLocation) => joinLocation(jobDirectory(location), lossesName);

/** A record that is absent or damaged counts as a job without losses. Throws StorageError. */
export async function readLosses(location: JobLocation, storage: Storage): Promise<LossRecord> {
  return (await readJson(fileOf(location), lossRecord, storage)) ?? noLosses;
}

/** @param record undefined removes the file */
export function storeLosses(location: JobLocation, record: LossRecord | undefined, storage: Storage): Promise<void> {
  const file = fileOf(location);
  return record === undefined ? storage.remove(file) : storage.write(file, [Buffer.from(JSON.stringify(record))]);
}

/**
 * Returns the record of an attempt that starts to train, and counts the loss that has ended the previous attempt.
 * @param isFromSnapshot whether a survivor has had the state in memory, so that the job has not needed a checkpoint
 */
export function withNewAttempt(record: LossRecord, isFromSnapshot: boolean): LossRecord {
  const { losses, costsSeconds, openAttempt: previous } = record;
  const openAttempt = { hasSaved: false };
  if (previous === undefined || isFromSnapshot) return { ...record, openAttempt };
  // A cost from an outage of the storage can make the interval so long that the job would never measure it again.
  return { ...record, losses: losses + 1, costsSeconds: previous.hasSaved ? costsSeconds : [], openAttempt };
}

export const withAttemptClosed = (record: LossRecord): LossRecord => ({ ...record, openAttempt: undefined });

const rememberedCosts = 3;

export function withCheckpoint(record: LossRecord, costSeconds: number): LossRecord {
  const costsSeconds = [...record.costsSeconds, costSeconds].slice(-rememberedCosts);
  return { ...record, costsSeconds, openAttempt: { hasSaved: true } };
}

/** The lowest recent cost counts, because the first write includes the frozen weights, and an outage slows others. */
export function costSecondsOf({ costsSeconds }: LossRecord): number {
  return costsSeconds.length === 0 ? 0 : Math.min(...costsSeconds);
}

const firstRetrySeconds = 1;

/**
 * Returns Young and Daly's interval between checkpoints. It is infinite for a job without losses, and 0 if a checkpoint
 * is needed to measure the cost.
 * @param skipped the number of checkpoints in a row that could not be written. Each doubles the interval.
 */
export function lossIntervalSeconds(record: LossRecord, skipped = 0): number {
  if (record.losses === 0) return Infinity;
  const secondsBetweenLosses = record.trainingSeconds / record.losses;
  const intervalSeconds = Math.sqrt(2 * costSecondsOf(record) * secondsBetweenLosses);
  return skipped === 0 ? intervalSeconds : Math.max(intervalSeconds, firstRetrySeconds) * 2 ** skipped;
}

/** A worker is also lost if it has stopped without its checkpoint, or if its GPU or its network has failed. */
const lostWorkerClasses: ReadonlySet<FailureClass> = new Set<FailureClass>([
  'peerLost',
  'killed',
  'terminated',
  'fenced',
  'allReduceTimeout',
  'networkFailed',
  'deviceFailed',
]);

/** Whether an attempt has failed because of a lost worker, and not because of its program, data or storage. */
export function isLostWorker(termination: Pick<Termination, 'class' | 'rootClass'>): boolean {
  return lostWorkerClasses.has(termination.rootClass ?? termination.class);
}
