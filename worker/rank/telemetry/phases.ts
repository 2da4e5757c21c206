import { describeStartup, type StartupPhase, type WorkerReport } from '@hayate/crds/worker-config.ts';

/** Times the phases of an attempt up to the end of its first step, and each validation. */
export class PhaseTracker {
  readonly #clock: () => number;
  readonly #log: (message: string) => void;
  readonly #seconds: Partial<Record<StartupPhase, number>> = {};
  /** `training` follows the first step. */
  #phase: StartupPhase | 'training' = 'starting';
  #sinceMs: number;
  #hasStepped = false;

  /** @param clock monotonic milliseconds */
  constructor(clock: () => number, startMs: number, log: (message: string) => void) {
    this.#clock = clock;
    this.#sinceMs = startMs;
    this.#log = log;
  }

  get phase(): StartupPhase | 'training' {
    return this.#phase;
  }

  /** Phases do not overlap: work in the background counts only while the rank waits for it. */
  enter(phase: StartupPhase | 'training'): void {
    const nowMs = this.#clock();
    if (!this.#hasStepped && this.#phase !== 'training')
      this.#seconds[this.#phase] = (this.#seconds[this.#phase] ?? 0) + (nowMs - this.#sinceMs) / 1000;
    this.#phase = phase;
    this.#sinceMs = nowMs;
  }

  /** Ends the planning phase. A compilation after that, as in a validation, counts toward the current phase. */
  compilationStarted(): void {
    if (this.#phase === 'planning') this.enter('compiling');
  }

  validated(): void {
    this.enter(this.#hasStepped ? 'training' : 'firstStep');
  }

  /** Ends the startup. Later calls do nothing, since a step may be reported after its validation has begun. */
  stepEnded(): void {
    if (this.#hasStepped) return;
    this.enter('training');
    this.#hasStepped = true;
    this.#log(describeStartup(this.#seconds));
  }

  logProgress(): void {
    const { firstStepSeconds = 0, validationSeconds = 0 } = this.status;
    if (validationSeconds > 1) this.#log(`validating: ${validationSeconds} s`);
    if (firstStepSeconds > 1) this.#log(`running the first step: ${firstStepSeconds} s`);
  }

  /** Undefined until the first step has ended. */
  get timeToFirstStep(): WorkerReport['timeToFirstStep'] {
    if (!this.#hasStepped) return undefined;
    return Object.fromEntries(
      Object.entries(this.#seconds).map(([phase, seconds]) => [phase, Number(seconds.toFixed(2))]),
    );
  }

  /** Fields of /status. */
  get status(): Pick<WorkerReport, 'firstStepSeconds' | 'validationSeconds'> {
    const seconds = Math.round((this.#clock() - this.#sinceMs) / 1000);
    if (this.#phase === 'validating') return { validationSeconds: seconds };
    return this.#phase === 'firstStep' ? { firstStepSeconds: seconds } : {};
  }
}
