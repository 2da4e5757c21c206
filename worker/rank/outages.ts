import type { WorkerReport } from '@hayate/crds/worker-config.ts';

type Outage = NonNullable<WorkerReport['outage']>;

/** After a failed request, the rank reports an outage for this long. This must exceed the delay between retries. */
const outageValidMs = 60_000;
/** How long `isPolled` stays true after a poll. The operator polls every 5 to 15 s. */
const pollValidMs = 60_000;

/** Tracks outages of the shared services that a rank needs, such as storage, and reports them to the operator. */
export class Outages {
  readonly #clock: () => number;
  readonly #failures = new Map<Outage['service'], { message: string; atMs: number }>();
  #polledMs = -Infinity;

  /** @param clock monotonic milliseconds */
  constructor(clock: () => number) {
    this.#clock = clock;
  }

  /** Records the outcome of a request. `problem` is undefined if the service has answered. */
  record(service: Outage['service'], problem: string | undefined): void {
    if (problem === undefined) this.#failures.delete(service);
    else this.#failures.set(service, { message: problem.slice(0, 1024), atMs: this.#clock() });
  }

  /** Whether the operator has polled this rank recently, and so can see its reports. */
  get isPolled(): boolean {
    return this.#clock() - this.#polledMs < pollValidMs;
  }

  /** Answers the operator's poll. */
  report(): Pick<WorkerReport, 'outage'> {
    const nowMs = this.#clock();
    this.#polledMs = nowMs;
    const [service, failure] = [...this.#failures].find(([, { atMs }]) => nowMs - atMs < outageValidMs) ?? [];
    return service && failure ? { outage: { service, message: failure.message } } : {};
  }
}
