import path from 'node:path';
import { bestOf, writeBest } from '../checkpoint/best.ts';
import { digestState } from '../checkpoint/digest.ts';
import { storageError } from '../checkpoint/directory.ts';
import { encodeCheckpoint } from '../checkpoint/format.ts';
import type { History } from '../checkpoint/history.ts';
import { attemptFolder, beginAttempt } from '../checkpoint/job-folder.ts';
import { type Outcome, writeOutcome } from '../checkpoint/outcome.ts';
import { checkRoom } from '../checkpoint/start.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import { type WriteOptions, writeCheckpoint } from '../checkpoint/write.ts';
import type { SavedModel, StateTensor } from '../graph/saved-model.ts';
import { readModel } from '../model-files/read-model.ts';
import { allFormats, trainedModel, writeModel } from '../model-files/write-model.ts';
import type { SourceFile } from '../program/source-files.ts';

export interface SaverOptions extends Omit<WriteOptions, 'later' | 'unusable'> {
  /** Source files of the program that is trained. */
  program: readonly SourceFile[];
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

/** Writes checkpoints in the background, one after the other. If several states wait, it writes only the newest. */
export class Saver {
  readonly #options: SaverOptions;
  #later: ReadonlySet<number> = new Set();
  #unusable = new Set<string>();
  #next: Progress | undefined;
  /** The best model, if it is not written yet. It is written before the checkpoint that says which model was the best. */
  #best: Progress | undefined;
  #model: SavedModel | undefined;
  #frozen: readonly StateTensor[] = [];
  #writing: Promise<void> | undefined;
  #savedStep = -1;

  constructor(options: SaverOptions) {
    this.#options = options;
  }

  /** Stops writers of earlier attempts. Call before the first {@link save}; `about` goes into job.json. Throws StorageError. */
  async begin(about: object): Promise<void> {
    const { incarnation, storage } = this.#options;
    this.#later = await beginAttempt(this.#options, about, incarnation, storage);
  }

  /** Throws a StorageError if there is no room for a checkpoint of `state`. */
  async checkRoom(state: TrainingState): Promise<void> {
    await checkRoom(attemptFolder(this.#options), state, this.#options.storage);
  }

  /** Names files that cannot be resumed from: they do not count towards `keep`. */
  distrust(files: readonly string[]): void {
    this.#unusable = new Set(files);
  }

  /** From now on checkpoints contain the layers and the weights that are not trained, so that a model can be made of each. */
  describe(model: SavedModel | undefined, frozen: readonly StateTensor[] = []): void {
    this.#model = model;
    this.#frozen = frozen;
  }

  /** `history`: of the training that came to this state. */
  save(state: TrainingState, history: History | undefined): void {
    this.#next = { state, history };
    this.#writing ??= this.#run();
  }

  /** Keeps the model of `state` as the best so far, in the place of an earlier one. */
  keepBest(state: TrainingState, history: History | undefined): void {
    this.#best = { state, history };
    this.#writing ??= this.#run();
  }

  /** Waits until what was given to {@link save} and {@link keepBest} last is written. */
  async flush(): Promise<void> {
    await this.#writing;
  }

  /**
   * Writes the trained model, the best one in a folder `best` beside it, and a page about the training, into a folder
   * named after the job. Returns the folder. Throws StorageError.
   */
  async writeModel({ namespace, name }: JobName, state: TrainingState, history: History): Promise<string> {
    const { directory, incarnation, storage } = this.#options;
    const folder = path.join(directory, 'models', namespace, name);
    const model = trainedModel(
      this.#model ?? { topology: {}, weights: [] },
      { frozen: this.#frozen, ...state },
      history,
    );
    await writeModel(folder, model, allFormats, incarnation, storage);
    const best = await bestOf(this.#options, storage);
    if (best !== undefined) {
      const { model: kept } = await readModel(best, storage);
      await writeModel(path.join(folder, 'best'), kept, ['tfjs', 'safetensors'], incarnation, storage);
    }
    return folder;
  }

  /** Writes the outcome of the training, so that a later attempt of the job need not train again. Throws StorageError. */
  async keep(outcome: Outcome, training: string): Promise<void> {
    const { incarnation, storage } = this.#options;
    const folder = attemptFolder(this.#options);
    try {
      await writeOutcome(folder, outcome, training, incarnation, storage);
    } catch (cause) {
      throw storageError(folder, 'keep the result', cause);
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

  /** The next checkpoint to write. */
  async #take(): Promise<Progress | undefined> {
    const best = this.#best;
    this.#best = undefined;
    if (best !== undefined) await this.#writeBest(best);
    const next = this.#next;
    this.#next = undefined;
    return next;
  }

  /** The weights of the model alone: nothing is trained from there. */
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
