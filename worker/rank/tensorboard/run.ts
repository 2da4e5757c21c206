import path from 'node:path';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { makeFolder, type Storage, storageError } from '../../checkpoint/directory.ts';
import { createFlags } from '../../checkpoint/file.ts';
import type { ValidationResult } from '../../checkpoint/history.ts';
import type { StepDone } from '../../step/messages.ts';
import { EventFile } from './event-file.ts';
import { beginning, scalarsEvent } from './events.ts';
import { nextEventFile, runFolder } from './run-folder.ts';

export interface TensorBoardOptions {
  config: Pick<WorkerConfig, 'job' | 'training'>;
  /** Where checkpoints go. */
  directory: string;
  /** Steps done before this start of the training. */
  step: number;
  /** Steps of the whole job. */
  steps: number;
  now: () => Date;
  storage: Storage;
  /** Called with a sentence for people when nothing can be written; the training goes on. */
  onFailure: (message: string) => void;
}

/** TensorBoard shows a thousand points of a curve; more than this would only make it slow. */
const maxPoints = 10_000;

/**
 * Writes the curves of a training for TensorBoard. As in Keras, validation is a run of its own below the job's:
 * TensorBoard then draws both curves of a tag into one chart. No method throws or keeps the training waiting.
 */
export class TensorBoardRun {
  readonly #options: TensorBoardOptions;
  readonly #training: EventFile;
  #validation: EventFile | undefined;

  constructor(options: TensorBoardOptions) {
    this.#options = options;
    this.#training = this.#open('.', options.step + 1);
  }

  stepped({ step, loss, learningRate, seconds, exposedSeconds }: StepDone): void {
    const { steps, config } = this.#options;
    const { globalBatchSize } = config.training;
    if (step % Math.ceil(steps / maxPoints) !== 0 && step !== steps) return;
    const values = {
      ...(loss !== undefined && { loss }),
      'training/learning_rate': learningRate,
      'training/samples_per_second': globalBatchSize / Math.max(seconds, 1e-9),
      'training/seconds_waiting_for_gradients': exposedSeconds,
    };
    this.#training.append(scalarsEvent({ step, values }, this.#options.now()));
  }

  validated({ step, metrics }: ValidationResult): void {
    // A resumed training measures its first step again.
    this.#validation ??= this.#open('validation', this.#options.step);
    this.#validation.append(scalarsEvent({ step, values: metrics }, this.#options.now()));
  }

  /** Resolves when everything is written, or cannot be. */
  async close(): Promise<void> {
    await Promise.all([this.#training.close(), this.#validation?.close()]);
  }

  #open(subfolder: string, firstStep: number): EventFile {
    const { directory, config, storage, now, onFailure } = this.#options;
    const file = new EventFile({
      open: async () => {
        const folder = path.join(await runFolder(directory, config.job, storage), subfolder);
        await makeFolder(folder, storage);
        return await storage.open(await nextEventFile(folder, config.job.uid, storage), createFlags, 0o644);
      },
      onFailure: (error) => onFailure(storageError(directory, 'write curves for TensorBoard', error).message),
    });
    file.append(beginning(firstStep, now()));
    return file;
  }
}
