/** What a device can be idle for: the next batch, or a collective that other ranks have to complete. */
export const stallCauses = ['data', 'communication'] as const;
export type StallCause = (typeof stallCauses)[number];

/**
 * Measures stalls. A stall is the part of a wait during which the device is idle. The host usually runs ahead of the
 * device, so a wait costs nothing while the device still has work that was enqueued earlier.
 */
export interface StallTimer {
  /** Call before a wait. The stall begins once the device has finished all work that is enqueued now. */
  begin(): void;
  /** Call after the wait. If the wait was enqueued on the device, the stall ends when the device continues. */
  end(cause: StallCause): void;
  /** Returns the total seconds of the stalls with this cause that have ended. Never waits for the device. */
  totalSeconds(cause: StallCause): number;
}

/** Measures the stalls of a CPU with the host's clock. A GPU uses CUDA events instead; see xla/addon/cuda/stalls.h. */
export class HostStallTimer implements StallTimer {
  readonly #synchronize: () => void;
  readonly #clock: () => number;
  readonly #totalMs = { data: 0, communication: 0 };
  #beganMs = 0;

  /**
   * @param synchronize blocks until all kernels have finished
   * @param clock monotonic milliseconds
   */
  constructor(synchronize: () => void, clock = () => performance.now()) {
    this.#synchronize = synchronize;
    this.#clock = clock;
  }

  begin(): void {
    this.#synchronize();
    this.#beganMs = this.#clock();
  }

  end(cause: StallCause): void {
    this.#totalMs[cause] += this.#clock() - this.#beganMs;
  }

  totalSeconds(cause: StallCause): number {
    return this.#totalMs[cause] / 1000;
  }
}
