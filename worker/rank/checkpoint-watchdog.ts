/** A healthy storage is assumed to be at least this fast. */
const minBytesPerSecond = 20e6;
/** float32 weights and the two slots of Adam. */
const bytesPerParameter = 12;

/** How long a checkpoint may take before it is overdue. */
export function overdueAfterMs(timeoutSeconds: number, parameters: number): number {
  return 1000 * (timeoutSeconds / 4 + (bytesPerParameter * parameters) / minBytesPerSecond);
}

/** Detects a checkpoint that is overdue. Training does not wait for checkpoints, so nothing else would notice. */
export class CheckpointWatchdog {
  readonly #limitMs: () => number;
  readonly #onOverdue: (step: number) => void;
  #queuedStep = -1;
  #savedStep = -1;
  #timer: NodeJS.Timeout | undefined;

  constructor(limitMs: () => number, onOverdue: (step: number) => void) {
    this.#limitMs = limitMs;
    this.#onOverdue = onOverdue;
  }

  queued(step: number): void {
    this.#queuedStep = step;
    if (step > this.#savedStep) this.#timer ??= setTimeout(() => this.#onOverdue(step), this.#limitMs()).unref();
  }

  saved(step: number): void {
    this.#savedStep = step;
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.queued(this.#queuedStep);
  }

  failed(): void {
    if (this.#queuedStep > this.#savedStep) this.#onOverdue(this.#queuedStep);
  }
}
