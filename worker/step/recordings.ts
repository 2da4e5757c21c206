import type { RecordedStep } from '../communication/timeline/recorded-step.ts';
import { type RecordedTraining, StepRecorder } from './recorder.ts';

/** The first step to record. Earlier steps are slow because they are still warming up. */
export const firstRecordedStep = 10;

export interface RecordingsOptions extends RecordedTraining {
  onRecorded: (step: RecordedStep) => void;
}

/** Records steps 10, 20, 40, … after the start of the attempt. */
export class Recordings {
  readonly #options: RecordingsOptions;
  readonly #startStep: number;
  #next = firstRecordedStep;
  #current: { step: number; recorder: StepRecorder } | undefined;

  /** @param startStep steps completed before this attempt */
  constructor(options: RecordingsOptions, startStep: number) {
    this.#options = options;
    this.#startStep = startStep;
  }

  /** Returns the active recorder if the one-based `step` or its predecessor is being recorded. */
  recorderOf(step: number): StepRecorder | undefined {
    if (this.#current === undefined && step - this.#startStep >= this.#next) {
      // Free the timestamps of any recording that `ended` discarded. It could not free them itself, because the step's
      // all-reduces might still have been writing to them.
      this.#options.clock.clear();
      this.#current = { step, recorder: new StepRecorder(this.#options, step) };
    }
    return this.#current?.recorder;
  }

  /** Call after each step. `isDrained` means that the step applied its own updates, e.g. for a checkpoint. */
  ended(step: number, isDrained: boolean): void {
    if (this.#current === undefined) return;
    const { step: recorded, recorder } = this.#current;
    if (recorded === step && !isDrained) return;
    this.#current = undefined;
    if (recorded === step) return;
    const done = recorder.finish();
    this.#options.clock.clear();
    if (done === undefined) return;
    this.#next *= 2;
    this.#options.onRecorded(done);
  }
}
