import { hangLimitSeconds } from '@hayate/crds/hang-limit.ts';
import { minimums, sharedTimeouts } from '../../communication/timeout.ts';

/** A pass includes its waits. It is forgotten after this many others, so that a stall has no lasting effect. */
const rememberedPasses = 100;

/** Follows how long a rank's passes take, so that no limit mistakes them for a hang. */
export class PassTimes {
  /** Shared with the threads that wait for peers or for data. See communication/timeout.ts. */
  readonly minTimeoutMs = sharedTimeouts();
  #predictedSeconds = 0;
  readonly #recentSeconds: number[] = [];
  /** The time of the passes that the running step has finished. */
  #stepSoFarSeconds = 0;
  #lastStepSeconds = 0;

  /** The longest pass, as predicted or as recently measured. */
  get longestSeconds(): number {
    return Math.max(this.#predictedSeconds, ...this.#recentSeconds);
  }

  predict(passSeconds: number): void {
    this.#predictedSeconds = passSeconds;
    this.#publish();
  }

  /** Records a pass that is not the last of its step. */
  passEnded(seconds: number): void {
    this.#stepSoFarSeconds += seconds;
    this.#record(seconds);
  }

  /** @param seconds the time of all passes of the step */
  stepEnded(seconds: number): void {
    const lastPassSeconds = seconds - this.#stepSoFarSeconds;
    this.#stepSoFarSeconds = 0;
    this.#lastStepSeconds = seconds;
    this.#record(lastPassSeconds);
  }

  #record(seconds: number): void {
    if (this.#recentSeconds.push(seconds) > rememberedPasses) this.#recentSeconds.shift();
    this.#publish();
  }

  #publish(): void {
    // Unsharded ranks meet only once in a step, so a rank that is a little slower falls behind by many passes.
    const stepSeconds = Math.max(this.#stepSoFarSeconds, this.#lastStepSeconds);
    const limitMs = Math.ceil(1000 * hangLimitSeconds(stepSeconds, this.longestSeconds));
    Atomics.store(this.minTimeoutMs, minimums.passes, limitMs);
  }
}

/** Lets the timeout follow the first pass while it runs, because that pass may be far slower than predicted. */
export class FirstPass {
  readonly #minTimeoutMs: Int32Array;
  readonly #clock: () => number;
  #startMs: number | undefined;

  /**
   * @param minTimeoutMs that of {@link PassTimes}
   * @param clock monotonic milliseconds
   */
  constructor(minTimeoutMs: Int32Array, clock: () => number) {
    this.#minTimeoutMs = minTimeoutMs;
    this.#clock = clock;
  }

  /** A kernel loads only after all queued computation, so that wait is timed as if a pass took `timeoutSeconds`. */
  begin(timeoutSeconds: number): void {
    this.#startMs = this.#clock();
    Atomics.store(this.#minTimeoutMs, minimums.kernelLoad, 1000 * hangLimitSeconds(0, timeoutSeconds));
  }

  /** Call once the pass has been measured. */
  end(): void {
    this.#startMs = undefined;
    Atomics.store(this.#minTimeoutMs, minimums.kernelLoad, 0);
  }

  /** Call whenever the pass submits a collective. A rank that waits for a peer submits none. */
  allowForTimeSoFar(): void {
    if (this.#startMs === undefined) return;
    const knownSeconds = Atomics.load(this.#minTimeoutMs, minimums.passes) / 1000;
    const soFarSeconds = (this.#clock() - this.#startMs) / 1000;
    Atomics.store(this.#minTimeoutMs, minimums.passes, 1000 * hangLimitSeconds(knownSeconds, soFarSeconds));
  }
}
