import type { WorkerReport } from '@hayate/crds/worker-report.ts';

type Outage = NonNullable<WorkerReport['outage']>;

/** After a failed request, the rank reports an outage for this long. This must exceed the delay between retries. */
const outageValidMs = 60_000;
/** How long `isPolled` stays true after a poll. The operator polls every 5 to 15 s. */
const pollValidMs = 60_000;
/** The time between two tries of the storage. The first try waits as long, so that a quick start needs none. */
const tryIntervalMs = 10_000;
/** The outcome of a try is reported for this long, which covers the next try and one poll. */
const tryValidMs = 30_000;

/** Tracks outages of the shared services that a rank needs, such as storage, and reports them to the operator. */
export class Outages {
  readonly #clock: () => number;
  readonly #failures = new Map<Outage['service'], { message: string; atMs: number }>();
  #polledMs = -Infinity;
  #nextTryMs = 0;
  #lastTry: { reachesStorage: boolean; atMs: number } | undefined;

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

  /** Whether a recent request to `service` has failed, and none has succeeded since. */
  has(service: Outage['service']): boolean {
    return this.#clock() - (this.#failures.get(service)?.atMs ?? -Infinity) < outageValidMs;
  }

  /**
   * Answers the operator's poll. The operator compares `reachesStorage` of several workers, to find out whether the
   * storage is down or only one node cannot reach it.
   * @param tryStorage resolves with whether the storage answers. It runs in the background while the polls pass it.
   */
  report(tryStorage?: () => Promise<boolean>): Pick<WorkerReport, 'outage' | 'reachesStorage'> {
    const nowMs = this.#clock();
    if (tryStorage === undefined || !this.isPolled) {
      this.#nextTryMs = nowMs + tryIntervalMs;
    } else if (nowMs >= this.#nextTryMs) {
      this.#nextTryMs = nowMs + tryIntervalMs;
      void tryStorage().then((reachesStorage) => (this.#lastTry = { reachesStorage, atMs: this.#clock() }));
    }
    this.#polledMs = nowMs;
    const service = this.#failures.keys().find((each) => this.has(each));
    const tried = this.#lastTry;
    return {
      ...(service && { outage: { service, message: this.#failures.get(service)!.message } }),
      ...(tried && nowMs - tried.atMs < tryValidMs && { reachesStorage: tried.reachesStorage }),
    };
  }
}
