import { findBestModel, writeBest } from '../checkpoint/best.ts';
import { digestState } from '../checkpoint/digest.ts';
import { encodeCheckpoint } from '../checkpoint/format.ts';
import type { History } from '../checkpoint/history.ts';
import { attemptDirectory, beginAttempt } from '../checkpoint/job-directory.ts';
import { checkFreeSpace } from '../checkpoint/preflight.ts';
import { type RunResult, writeResult } from '../checkpoint/result.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import { type WriteOptions, writeCheckpoint } from '../checkpoint/write.ts';
import { joinLocation } from '../data/storage/location.ts';
import { storageError } from '../data/storage/storage-error.ts';
import type { SavedModel, StateTensor } from '../graph/saved-model.ts';
import { readModel } from '../model-files/read-model.ts';
import { allFormats, trainedModel, writeModel } from '../model-files/write-model.ts';
import type { SourceFile } from '../program/source-files.ts';

export interface SaverOptions extends Omit<WriteOptions, 'later' | 'unusable'> {
  /** Source files of the training program. */
  program: readonly SourceFile[];
  onQueued: (step: number) => void;
  onSaved: (step: number, file: string) => void;
  /** Called with the StorageError of a checkpoint that could not be written. */
  onFailure: (error: unknown) => void;
}

interface JobName {
  namespace: string;
  name: string;
}

interface Progress {
  state: TrainingState;
  history: History | undefined;
}

/** Writes checkpoints sequentially in the background. If several states are queued, only the newest is written. */
export class Saver {
  readonly #options: SaverOptions;
  #later: ReadonlySet<number> = new Set();
  #unusable = new Set<string>();
  #next: Progress | undefined;
  /** Pending best model. It is written before the checkpoint that refers to it. */
  #best: Progress | undefined;
  #model: SavedModel | undefined;
  #frozen: readonly StateTensor[] = [];
  #writing: Promise<void> | undefined;
  #savedStep = -1;

  constructor(options: SaverOptions) {
    this.#options = options;
  }

  /**
   * Fences earlier attempts and writes `jobInfo` to job.json. Call before the first {@link save}. Throws StorageError.
   */
  async begin(jobInfo: object): Promise<void> {
    const { storage } = this.#options;
    this.#later = await beginAttempt(this.#options, jobInfo, storage);
  }

  /** Throws StorageError if there is not enough space for a checkpoint of `state`. */
  async checkFreeSpace(state: TrainingState): Promise<void> {
    await checkFreeSpace(attemptDirectory(this.#options), state, this.#options.storage);
  }

  /** Excludes unusable files from the `keep` count. */
  markUnusable(files: readonly string[]): void {
    this.#unusable = new Set(files);
  }

  /** Adds the model topology and frozen weights to later checkpoints, so that each can be exported as a model. */
  setModel(model: SavedModel | undefined, frozen: readonly StateTensor[] = []): void {
    this.#model = model;
    this.#frozen = frozen;
  }

  /** Queues a checkpoint. */
  save(state: TrainingState, history: History | undefined): void {
    this.#options.onQueued(state.step);
    this.#next = { state, history };
    this.#writing ??= this.#run();
  }

  /** Queues `state` as the best model, replacing the previous one. */
  saveBest(state: TrainingState, history: History | undefined): void {
    this.#best = { state, history };
    this.#writing ??= this.#run();
  }

  /** Waits for all queued writes. */
  async flush(): Promise<void> {
    await this.#writing;
  }

  /**
   * Exports the trained model, the best model (in `best/`) and the HTML report to a directory named after the job.
   * Returns that directory. Throws StorageError.
   */
  async writeModel({ namespace, name }: JobName, state: TrainingState, history: History): Promise<string> {
    const { directory, storage } = this.#options;
    const outputPath = joinLocation(directory, 'models', namespace, name);
    const model = trainedModel(
      this.#model ?? { topology: {}, weights: [] },
      { frozen: this.#frozen, ...state },
      history,
    );
    await writeModel(outputPath, model, allFormats, storage);
    const best = await findBestModel(this.#options, storage);
    if (best !== undefined) {
      const { model: kept } = await readModel(best, storage);
      await writeModel(joinLocation(outputPath, 'best'), kept, ['tfjs', 'safetensors'], storage);
    }
    return outputPath;
  }

  /** Saves the run's result, so that a later attempt does not train again. Throws StorageError. */
  async saveResult(outcome: RunResult, training: string): Promise<void> {
    const { storage } = this.#options;
    const outputPath = attemptDirectory(this.#options);
    try {
      await writeResult(outputPath, outcome, training, storage);
    } catch (cause) {
      throw storageError(outputPath, 'write the result', cause);
    }
  }

  async #run(): Promise<void> {
    try {
      for (let next = await this.#take(); next !== undefined; next = await this.#take()) {
        const { state, history } = next;
        if (state.step === this.#savedStep) continue;
        const { tensors } = await digestState(state);
        const { jobUid, program } = this.#options;
        const chunks = encodeCheckpoint(jobUid, { frozen: this.#frozen, ...state }, tensors, {
          program,
          model: this.#model,
          history,
        });
        const file = await writeCheckpoint(state.step, chunks, {
          ...this.#options,
          later: this.#later,
          unusable: this.#unusable,
        });
        this.#savedStep = state.step;
        this.#unusable.delete(file);
        this.#options.onSaved(state.step, file);
      }
    } catch (error) {
      this.#options.onFailure(error);
    } finally {
      this.#writing = undefined;
    }
  }

  /** Writes any pending best model, then dequeues the next checkpoint. */
  async #take(): Promise<Progress | undefined> {
    const best = this.#best;
    this.#best = undefined;
    if (best !== undefined) await this.#writeBest(best);
    const next = this.#next;
    this.#next = undefined;
    return next;
  }

  /** Omits optimizer state, since training never resumes from the best model. */
  async #writeBest({ state, history }: Progress): Promise<void> {
    const weights = new Set(this.#model?.weights.map(({ name }) => name));
    const tensors = state.tensors.filter(({ name }) => weights.has(name));
    const model = { step: state.step, tensors, frozen: this.#frozen };
    const { jobUid } = this.#options;
    const digests = await digestState(model);
    const chunks = encodeCheckpoint(jobUid, model, digests.tensors, { model: this.#model, history });
    await writeBest(chunks, { ...this.#options, later: this.#later });
  }
}
