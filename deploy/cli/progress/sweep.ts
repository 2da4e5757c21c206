import type { JobEvent } from './job-state.ts';

/** Keeps the output of several jobs short. What they share is printed once, and their routine is left out. */
export class SweepFilter {
  readonly #now: () => number;
  readonly #validationEveryMs: number;
  /** The job for which each message was printed. */
  readonly #printed = new Map<string, string>();
  /** When each job last printed a validation, or else when it first validated. */
  readonly #validatedMs = new Map<string, number>();

  /** @param validationEveryMs the least time between two printed validations of a job */
  constructor(now: () => number, validationEveryMs: number) {
    this.#now = now;
    this.#validationEveryMs = validationEveryMs;
  }

  /** Returns the part of an event that is worth printing. */
  newsOf(event: JobEvent): JobEvent | undefined {
    const { job } = event;
    const isNew = (message: string) => this.firstJobWith(message, job) === undefined;
    if (event.event === 'data' || event.event === 'initialWeights')
      return { ...event, messages: event.messages.filter(isNew) };
    if (event.event === 'warning' || event.event === 'ephemeralModel') return isNew(event.message) ? event : undefined;
    if (event.event === 'validation') return this.#isValidationDue(job) ? event : undefined;
    const isFirstStart = event.event === 'phase' && event.phase === 'Starting' && event.attempt <= 1;
    return isFirstStart || event.event === 'firstStep' ? undefined : event;
  }

  /** Returns the job for which a message has been printed. If there is none, notes that `job` prints it now. */
  firstJobWith(message: string, job: string): string | undefined {
    // A job's condition may join several warnings into one message.
    const [, first] = this.#printed.entries().find(([printed]) => printed.includes(message)) ?? [];
    if (first === undefined) this.#printed.set(message, job);
    return first;
  }

  #isValidationDue(job: string): boolean {
    const nowMs = this.#now();
    const lastMs = this.#validatedMs.get(job) ?? nowMs;
    const isDue = nowMs - lastMs >= this.#validationEveryMs;
    this.#validatedMs.set(job, isDue ? nowMs : lastMs);
    return isDue;
  }
}
