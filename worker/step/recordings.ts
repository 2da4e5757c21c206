import type { RecordedStep } from '../communication/timeline/recorded-step.ts';
import { type RecordedTraining, StepRecorder } from './recorder.ts';

/** The first step to record. Earlier steps are slow because they are still warming up. */
export const firstRecordedStep = 10;

export interface RecordingsOptions extends RecordedTraining {
  /** If this returns true, no recording starts in the one-based `step`, and one that is due starts later. */
  isPutOff?: (step: number) => boolean;
  onRecorded: (step: RecordedStep) => void;
}

/** Records a timeline of steps 10, 20, 40 and so on, counted from the start of the attempt. */
export class Recordings {
  readonly #options: RecordingsOptions;
  readonly #startStep: number;
  #next = firstRecordedStep;
  #current: StepRecorder | undefined;

  constructor(options: RecordingsOptions, startStep: number) {
    this.#options = options;
    this.#startStep = startStep;
  }

  /**
   * Returns the recorder for a pass of the one-based `step`, if any. A recording covers the last pass of a step, which
   * sends the gradients, and the first pass of the following step, which waits for them.
   */
  recorderOf(step: number, { isFirst, isLast } = { isFirst: true, isLast: true }): StepRecorder | undefined {
    const isDue = step - this.#startStep >= this.#next && this.#options.isPutOff?.(step) !== true;
    if (isLast && this.#current === undefined && isDue) {
      // Free the timestamps of any recording that the `ended` method has discarded. That method cannot free them
      // itself, because all-reduces may still be writing timestamps when it is called.
      this.#options.clock.clear();
      this.#current = new StepRecorder(this.#options, step);
    }
    return isFirst || this.#current?.step === step ? this.#current : undefined;
  }

  /**
   * Call after each step. `isDrained` is true if the step's weight update has already finished. This happens before a
   * checkpoint, for example.
   */
  ended(step: number, isDrained: boolean): void {
    const recorder = this.#current;
    if (recorder === undefined) return;
    if (recorder.step === step && !isDrained) return;
    this.#current = undefined;
    if (recorder.step === step) return;
    const done = recorder.finish();
    this.#options.clock.clear();
    if (done === undefined) return;
    this.#next *= 2;
    this.#options.onRecorded(done);
  }
}
