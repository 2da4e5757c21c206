import { setTimeout as sleep } from 'node:timers/promises';
import type { JobLocation } from '../../checkpoint/job-directory.ts';
import {
  costSecondsOf,
  type LossRecord,
  lossIntervalSeconds,
  readLosses,
  storeLosses,
  withAttemptClosed,
  withCheckpoint,
  withNewAttempt,
} from '../../checkpoint/losses.ts';
import type { Storage } from '../../io/storage/storage.ts';
import type { ExtraCheckpoint } from '../../step/extra-checkpoint.ts';

export interface LossTrackerOptions extends JobLocation {
  /** Storage errors are ignored, because an outdated record only makes the checkpoint interval less exact. */
  storage: Storage;
  /** Monotonic milliseconds. */
  clock: () => number;
}

/**
 * The record is stored after this much training, and again whenever the attempt has become longer by this factor. A
 * lost rank 0 thus takes at most a fifth of its training time with it, and an attempt of a month writes 60 times.
 */
const firstStoreMs = 5000;
const storeGrowth = 1.25;
/** A rank that exits waits this long for the record to be stored. */
const closeMs = 1000;

/** Keeps the job's {@link LossRecord} on rank 0. It outlives an attempt, and is then more exact than the stored one. */
export class LossTracker {
  readonly #options: LossTrackerOptions;
  #record: LossRecord | undefined;
  /** Set while an attempt trains. `earlierSeconds` is the training time of the attempts before it. */
  #attempt: { startMs: number; earlierSeconds: number; storeAfterMs: number; skipped: number } | undefined;
  #storing = Promise.resolve();

  constructor(options: LossTrackerOptions) {
    this.#options = options;
  }

  /**
   * Call when an attempt starts to train.
   * @param storage reads the record of an earlier rank 0
   * @throws StorageError
   */
  async begin(isFromSnapshot: boolean, storage: Storage): Promise<void> {
    const record = withNewAttempt(this.#record ?? (await readLosses(this.#options, storage)), isFromSnapshot);
    const startMs = this.#options.clock();
    this.#attempt = { startMs, earlierSeconds: record.trainingSeconds, storeAfterMs: firstStoreMs, skipped: 0 };
    this.#store(record);
  }

  /** Undefined unless an attempt trains, and the job has had a loss. */
  get nextExtra(): ExtraCheckpoint | undefined {
    if (this.#attempt === undefined || this.#record!.losses === 0) return undefined;
    const record = this.#current();
    return { intervalSeconds: lossIntervalSeconds(record, this.#attempt.skipped), costSeconds: costSecondsOf(record) };
  }

  /** Call after each pass. */
  progressed(): void {
    const attempt = this.#attempt;
    if (attempt === undefined) return;
    const trainedMs = this.#options.clock() - attempt.startMs;
    if (trainedMs < attempt.storeAfterMs) return;
    attempt.storeAfterMs = storeGrowth * trainedMs;
    this.#store(this.#current());
  }

  /**
   * Measures a checkpoint whose write has just begun.
   * @param writing resolves to whether the checkpoint has been saved
   */
  async measure(pauseSeconds: number, writing: Promise<boolean>): Promise<void> {
    const { clock } = this.#options;
    const attempt = this.#attempt;
    const startMs = clock();
    const isSaved = await writing;
    if (attempt === undefined || attempt !== this.#attempt) return;
    attempt.skipped = isSaved ? 0 : attempt.skipped + 1;
    if (!isSaved) return;
    const isFirst = this.#record!.openAttempt?.hasSaved === false;
    this.#record = withCheckpoint(this.#current(), pauseSeconds + (clock() - startMs) / 1000);
    if (isFirst) this.#store(this.#record);
  }

  /** Ends an attempt that has lost a worker. The next attempt counts the loss, unless it resumes from a snapshot. */
  lostWorker(): void {
    if (this.#attempt !== undefined) this.#end(this.#current());
  }

  /** Ends an attempt that has stopped with a checkpoint, or has failed for another reason than a lost worker. */
  async close(): Promise<void> {
    if (this.#attempt === undefined) return;
    this.#end(withAttemptClosed(this.#current()));
    await this.#stored();
  }

  /** Removes the record of a job that has saved its last step. */
  async finish(): Promise<void> {
    this.#end(undefined);
    await this.#stored();
  }

  #current(): LossRecord {
    const { startMs, earlierSeconds } = this.#attempt!;
    return { ...this.#record!, trainingSeconds: earlierSeconds + (this.#options.clock() - startMs) / 1000 };
  }

  #end(record: LossRecord | undefined): void {
    this.#attempt = undefined;
    this.#store(record);
  }

  /** Stores in the background. A write that has had to wait takes the newest record. */
  #store(record: LossRecord | undefined): void {
    this.#record = record;
    const write = () => storeLosses(this.#options, this.#record, this.#options.storage);
    this.#storing = this.#storing.then(write).catch(() => {});
  }

  #stored(): Promise<void> {
    return Promise.race([this.#storing, sleep(closeMs, undefined, { ref: false })]);
  }
}
