import type { Logger } from 'pino';

/**
 * Tracks the problems that block the operator, keyed by the component that reports them. A problem is logged once when
 * it appears and once when it is resolved, regardless of retries. /readyz lists the current problems.
 */
export class Problems {
  readonly #log: Log;
  readonly #messages = new Map<string, string>();

  constructor(log: Log) {
    this.#log = log;
  }

  get messages(): string[] {
    return [...new Set(this.#messages.values())];
  }

  /** Sets the problem of a source, or clears it if `message` is undefined. */
  set(source: string, message: string | undefined): void {
    const before = this.#messages.get(source);
    if (message === before) return;
    if (message === undefined) {
      this.#messages.delete(source);
      if (!this.messages.includes(before ?? '')) this.#log.info({ source }, `resolved: ${before}`);
      return;
    }
    const isKnown = this.messages.includes(message);
    this.#messages.set(source, message);
    if (!isKnown) this.#log.warn({ source }, message);
  }
}

export type Log = Pick<Logger, 'debug' | 'info' | 'warn'>;
