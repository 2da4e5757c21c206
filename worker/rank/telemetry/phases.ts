import { describeStartup, type StartupPhase, type WorkerReport } from '@hayate/crds/worker-report.ts';

/** Measures how long each startup phase takes until the first step ends. Also times each validation. */
export class PhaseTracker {
  readonly #clock: () => number;
  readonly #log: (message: string) => void;
  readonly #seconds: Partial<Record<StartupPhase, number>> = {};
  #phase: StartupPhase | 'training' = 'starting';
  #sinceMs: number;
  #hasStepped = false;

  /** @param clock returns a monotonic time in milliseconds */
  constructor(clock: () => number, startMs: number, log: (message: string) => void) {
    this.#clock = clock;
    this.#sinceMs = startMs;
    this.#log = log;
  }

  get phase(): StartupPhase | 'training' {
    return this.#phase;
  }

  /**
   * Ends the current phase and starts `phase`. If a phase's work runs in the background, the phase measures only how
   * long the rank waits for that work.
   */
  enter(phase: StartupPhase | 'training'): void {
    const nowMs = this.#clock();
    if (!this.#hasStepped && this.#phase !== 'training')
      this.#seconds[this.#phase] = (this.#seconds[this.#phase] ?? 0) + (nowMs - this.#sinceMs) / 1000;
    this.#phase = phase;
    this.#sinceMs = nowMs;
  }

  /** Switches from `planning` to `compiling`. Compilations in other phases, such as `validating`, change nothing. */
  compilationStarted(): void {
    if (this.#phase === 'planning') this.enter('compiling');
  }

  validated(): void {
    this.enter(this.#hasStepped ? 'training' : 'firstStep');
  }

  /** Ends the startup. Later calls do nothing, so that a delayed report of a step cannot end a `validating` phase. */
  stepEnded(): void {
    if (this.#hasStepped) return;
    this.enter('training');
    this.#hasStepped = true;
    this.#log(describeStartup(this.#seconds));
  }

  /** Call periodically. */
  logProgress(): void {
    const { firstStepSeconds = 0, validationSeconds = 0 } = this.status;
    if (validationSeconds > 1) this.#log(`validating: ${validationSeconds} s`);
    if (firstStepSeconds > 1) this.#log(`running the first step: ${firstStepSeconds} s`);
  }

  /** The seconds spent in each startup phase. Undefined until the first step has ended. */
  get timeToFirstStep(): WorkerReport['timeToFirstStep'] {
    if (!this.#hasStepped) return undefined;
    return Object.fromEntries(
      Object.entries(this.#seconds).map(([phase, seconds]) => [phase, Number(seconds.toFixed(2))]),
    );
  }

  get status(): Pick<WorkerReport, 'firstStepSeconds' | 'validationSeconds'> {
    const seconds = Math.round((this.#clock() - this.#sinceMs) / 1000);
    if (this.#phase === 'validating') return { validationSeconds: seconds };
    return this.#phase === 'firstStep' ? { firstStepSeconds: seconds } : {};
  }
}
