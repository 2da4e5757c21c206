import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { ValidationResult } from '../../checkpoint/history.ts';
import type { StepDone } from '../../step/messages.ts';
import { joinLocation } from '../../storage/location.ts';
import type { Storage } from '../../storage/storage.ts';
import { storageError } from '../../storage/storage-error.ts';
import { EventFile } from './event-file.ts';
import { fileHeader, scalarsEvent } from './events.ts';
import { nextEventFile, runDirectory } from './run-directory.ts';

export interface TensorBoardOptions {
  config: Pick<WorkerConfig, 'job' | 'training'>;
  /** The checkpoint directory. */
  directory: string;
  /** Steps completed before this attempt. */
  step: number;
  /** Total steps of the job. */
  steps: number;
  now: () => Date;
  storage: Storage;
  /** Called with a user-facing message if writing fails. Training continues. */
  onFailure: (message: string) => void;
}

/** TensorBoard downsamples curves to 1,000 points, so logging more would only slow it down. */
const maxPoints = 10_000;

/**
 * Writes TensorBoard scalars. As in Keras, validation is a separate nested run, so that both curves of a tag share a
 * chart. No method throws or blocks training.
 */
export class TensorBoardRun {
  readonly #options: TensorBoardOptions;
  readonly #training: EventFile;
  #validation: EventFile | undefined;

  constructor(options: TensorBoardOptions) {
    this.#options = options;
    this.#training = this.#open('.', options.step + 1);
  }

  stepped({ step, loss, learningRate, gradientNorm, seconds, exposedSeconds }: StepDone): void {
    const { steps, config } = this.#options;
    const { globalBatchSize } = config.training;
    if (step % Math.ceil(steps / maxPoints) !== 0 && step !== steps) return;
    const values = {
      ...(loss !== undefined && { loss }),
      'training/learning_rate': learningRate,
      ...(gradientNorm !== undefined && { 'training/gradient_norm': gradientNorm }),
      'training/samples_per_second': globalBatchSize / Math.max(seconds, 1e-9),
      'training/exposed_communication_seconds': exposedSeconds,
    };
    this.#training.append(scalarsEvent({ step, values }, this.#options.now()));
  }

  validated({ step, metrics }: ValidationResult): void {
    // A resumed run validates its starting step again.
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
