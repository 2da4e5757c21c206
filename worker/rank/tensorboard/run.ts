import { setTimeout as sleep } from 'node:timers/promises';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { listDirectory } from '../../checkpoint/file.ts';
import type { ValidationResult } from '../../checkpoint/history.ts';
import { isS3, joinLocation } from '../../io/storage/location.ts';
import type { Storage } from '../../io/storage/storage.ts';
import { storageError } from '../../io/storage/storage-error.ts';
import type { StepScalars } from '../../step/step-scalars.ts';
import { fileHeader, scalarsEvent } from './record.ts';

export interface TensorBoardOptions {
  config: Pick<WorkerConfig, 'job'>;
  directory: string;
  /** Steps completed before this attempt. */
  step: number;
  steps: number;
  now: () => Date;
  storage: Storage;
  /** Called with a user-facing message if writing fails. Training continues. */
  onFailure: (message: string) => void;
}

/** At most this many steps are logged. TensorBoard downsamples curves to 1,000 points, and large logs slow it down. */
const maxPoints = 10_000;

/**
 * Writes TensorBoard scalars. As in Keras, validation is logged as a separate run, so that the training and validation
 * curves of a metric share a chart. No method throws or blocks training.
 */
export class TensorBoardRun {
  readonly #options: TensorBoardOptions;
  readonly #training: EventFile;
  #validation: EventFile | undefined;

  constructor(options: TensorBoardOptions) {
    this.#options = options;
    this.#training = this.#open('.', options.step + 1);
  }

  stepped({ step, loss, learningRate, gradientNorm, samplesPerSecond, exposedSeconds }: StepScalars): void {
    const { steps } = this.#options;
    if (step % Math.ceil(steps / maxPoints) !== 0 && step !== steps) return;
    const values = {
      ...(loss !== undefined && { loss }),
      'training/learning_rate': learningRate,
      ...(gradientNorm !== undefined && { 'training/gradient_norm': gradientNorm }),
      'training/samples_per_second': samplesPerSecond,
      'training/exposed_communication_seconds': exposedSeconds,
    };
    this.#training.append(scalarsEvent({ step, values }, this.#options.now()));
  }

  validated({ step, metrics }: ValidationResult): void {
    // A resumed job repeats the validation at its checkpoint's step. Start the log at that step, so that TensorBoard
    // replaces the old result with the new result.
    this.#validation ??= this.#open('validation', this.#options.step);
    this.#validation.append(scalarsEvent({ step, values: metrics }, this.#options.now()));
  }

  /** Resolves when all events are written or writing has failed. */
  async close(): Promise<void> {
    await Promise.all([this.#training.close(), this.#validation?.close()]);
  }

  #open(subdirectory: string, firstStep: number): EventFile {
    const { directory, config, storage, now, onFailure } = this.#options;
    const file = new EventFile({
      storage,
      locate: async () => {
        const runPath = joinLocation(await runDirectory(directory, config.job, storage), subdirectory);
        return await nextEventFile(runPath, config.job.uid, storage);
      },
      onFailure: (error) => onFailure(storageError(directory, 'write TensorBoard logs', error).message),
    });
    file.append(fileHeader(firstStep, now()));
    return file;
  }
}

/*
 * Layout of the TensorBoard logs in <checkpoint.directory>/<namespace>/:
 *   <job>/events.out.tfevents.<n>.<job UID>   the n-th start of the run
 *   <job>/validation/events.out.tfevents.…    validation metrics
 *   <job>.2/…                                 a later job with the same name
 */

/** TensorBoard reads all files with `tfevents` in their names, in alphabetical order. */
const eventFile = /^events\.out\.tfevents\.(\d+)\.(.+)$/;

/**
 * Returns a job's TensorBoard directory, which is named after the job. If an earlier job had the same name, adds a
 * suffix such as `.2`. Job names contain no dots, so the result is never another job's name. Throws StorageError.
 */
async function runDirectory(
  directory: string,
  { namespace, name, uid }: Pick<WorkerConfig['job'], 'namespace' | 'name' | 'uid'>,
  storage: Storage,
): Promise<string> {
  for (let nth = 1; ; nth++) {
    const runPath = joinLocation(directory, namespace, nth === 1 ? name : `${name}.${nth}`);
    const owners = (await listDirectory(runPath, storage)).flatMap((file) => eventFile.exec(file)?.[2] ?? []);
    if (owners.every((owner) => owner === uid)) return runPath;
  }
}

/** Returns a path for a new event file. Its name sorts after the existing event files. Throws StorageError. */
async function nextEventFile(runPath: string, uid: string, storage: Storage): Promise<string> {
  const numbers = (await listDirectory(runPath, storage)).map((file) => Number(eventFile.exec(file)?.[1] ?? 0));
  const next = String(Math.max(0, ...numbers) + 1).padStart(6, '0');
  return joinLocation(runPath, `events.out.tfevents.${next}.${uid}`);
}

interface EventFileOptions {
  locate: () => Promise<string>;
  storage: Storage;
  /** Called once, with the first error. */
  onFailure: (error: unknown) => void;
}

/** Minimum time between writes to S3. S3 cannot append, so each write uploads the whole file again. */
const s3FlushIntervalMs = 30_000;

/**
 * Appends records to a file in the background. Records that arrive during a write are batched into the next write. A
 * failed write is retried on the next append, so a temporarily full disk leaves no gap.
 */
class EventFile {
  readonly #options: EventFileOptions;
  readonly #closing = new AbortController();
  #buffer = Buffer.alloc(0);
  #bytes = 0;
  #writtenBytes = 0;
  #file: string | undefined;
  #writing: Promise<void> | undefined;
  #hasFailed = false;

  constructor(options: EventFileOptions) {
    this.#options = options;
  }

  append(record: Buffer): void {
    const end = this.#bytes + record.length;
    if (end > this.#buffer.length) this.#buffer = Buffer.concat([this.#buffer], 2 * end);
    this.#buffer.set(record, this.#bytes);
    this.#bytes = end;
    this.#writing ??= this.#write();
  }

  /** Resolves when all records are written or writing has failed. */
  async close(): Promise<void> {
    this.#closing.abort();
    await this.#writing;
    if (this.#writtenBytes < this.#bytes) await this.#write();
  }

  async #write(): Promise<void> {
    const { locate, storage, onFailure } = this.#options;
    try {
      this.#file ??= await locate();
      while (this.#writtenBytes < this.#bytes) {
        const content = this.#buffer.subarray(0, this.#bytes);
        await storage.extend(this.#file, content, this.#writtenBytes);
        this.#writtenBytes = content.length;
        if (isS3(this.#file)) await sleep(s3FlushIntervalMs, null, { signal: this.#closing.signal }).catch(() => {});
      }
    } catch (error) {
      if (!this.#hasFailed) onFailure(error);
      this.#hasFailed = true;
    } finally {
      this.#writing = undefined;
    }
  }
}
