import type { Logger } from 'pino';

/**
 * Problems that keep the operator from working, by the place where each was noticed. Each problem is logged once when it
 * appears and once when it is solved, however often the operator retries. /readyz lists the current ones.
 */
export class Problems {
  readonly #log: Log;
  readonly #sentences = new Map<string, string>();

  constructor(log: Log) {
    this.#log = log;
  }

  get sentences(): string[] {
    return [...new Set(this.#sentences.values())];
  }

  /** `sentence` says what is wrong and what to do; undefined = nothing is wrong any more. */
  set(place: string, sentence: string | undefined): void {
    const before = this.#sentences.get(place);
    if (sentence === before) return;
    if (sentence === undefined) {
      this.#sentences.delete(place);
      if (!this.sentences.includes(before ?? '')) this.#log.info({ place }, `solved: ${before}`);
      return;
    }
    const isKnown = this.sentences.includes(sentence);
    this.#sentences.set(place, sentence);
    if (!isKnown) this.#log.warn({ place }, sentence);
  }
}

/** What the operator logs to: one line of JSON a transition. */
export type Log = Pick<Logger, 'debug' | 'info' | 'warn'>;
