/** The share of a job's time that sample completions may take. */
const maxShare = 0.05;
/** What a resumed job assumes until it has generated once. */
const assumedMs = 10_000;

/** Decides on rank 0 which validations between the first and the last have time to generate. */
export class GenerationBudget {
  readonly #startedMs: number;
  #spentMs = 0;
  #longestMs: number | undefined;

  constructor(startedMs: number) {
    this.#startedMs = startedMs;
  }

  /** Whether one more generation fits, besides that of the last validation, even if the job then ends at once. */
  allows(nowMs: number): boolean {
    return this.#spentMs + 2 * (this.#longestMs ?? assumedMs) <= maxShare * (nowMs - this.#startedMs);
  }

  spend(ms: number): void {
    this.#spentMs += ms;
    this.#longestMs = Math.max(ms, this.#longestMs ?? 0);
  }
}
