import { Worker } from 'node:worker_threads';
import { textOf } from '../../errors/program-error.ts';
import { answeringQuestions, type Rank0Questions } from '../../io/rank0.ts';
import type { MetricsReport } from '../../program/callbacks.ts';
import { withLocation } from '../../program/error-location.ts';
import type { Call, CallbackRequest, Outcome, Returned } from './messages.ts';

const maxWaitingReports = 10_000;
const maxLoggedProblems = 10;

/**
 * Runs a program's callbacks on their own thread. A callback that blocks, exits or throws then cannot disturb the main
 * thread, which sends the heartbeats. No method throws, and only `end` waits.
 */
export class CallbackRunner {
  readonly #thread: Worker;
  readonly #onProblem: (message: string) => void;
  readonly #problems = new Set<string>();
  readonly #ended = Promise.withResolvers<void>();
  #waiting: MetricsReport[] = [];
  #state: 'busy' | 'idle' | 'lastCall' | 'ended' = 'busy';
  #outcome: Outcome | undefined;

  /** @param onProblem called with a message for the user, once for each of the first ten distinct problems */
  constructor(request: CallbackRequest, onProblem: (message: string) => void, answers: Partial<Rank0Questions> = {}) {
    this.#onProblem = onProblem;
    const start = () => new Worker(new URL('./thread.ts', import.meta.url), { name: 'callbacks', workerData: request });
    this.#thread = answeringQuestions(answers, start);
    this.#thread.on('message', ({ problem }: Returned) => {
      if (problem !== undefined) this.#warn(`the callback ${problem}; training continues`);
      if (this.#state === 'lastCall') this.#stop();
      if (this.#state === 'ended') return;
      this.#state = 'idle';
      this.#callNext();
    });
    const lost = (how: string) => this.#stop(`the callbacks ${how}; training continues without them`);
    this.#thread.on('error', (error) => lost(withLocation(`threw ${textOf(error)}`, error)));
    this.#thread.on('exit', (code) => lost(`exited their thread with code ${code}`));
  }

  get hasEnded(): boolean {
    return this.#state === 'ended';
  }

  report(report: MetricsReport): void {
    if (this.#state === 'ended') return;
    this.#waiting.push(report);
    if (this.#waiting.length > maxWaitingReports) {
      const oldestStep = this.#waiting.findIndex(({ kind }) => kind === 'step');
      this.#waiting.splice(Math.max(0, oldestStep), 1);
      this.#warn(`the callbacks are ${maxWaitingReports} reports behind, so they miss steps; make onMetrics faster`);
    }
    this.#callNext();
  }

  /**
   * Passes the remaining reports and `outcome` to the callbacks, then ends the thread. If this method is called several
   * times, only the `outcome` of the first call is used.
   */
  async end(outcome: Outcome, timeoutMs: number): Promise<void> {
    this.#outcome ??= outcome;
    this.#callNext();
    const late = `the callbacks did not return within ${timeoutMs / 1000} s after training, and may lack the last metrics`;
    const timer = setTimeout(() => this.#stop(late), timeoutMs);
    await this.#ended.promise;
    clearTimeout(timer);
  }

  #callNext(): void {
    if (this.#state !== 'idle') return;
    const call = (message: Call) => this.#thread.postMessage(message);
    if (this.#waiting.length > 0) {
      this.#state = 'busy';
      call({ reports: this.#waiting.splice(0) });
    } else if (this.#outcome !== undefined) {
      this.#state = 'lastCall';
      call({ outcome: this.#outcome });
    }
  }

  #stop(problem?: string): void {
    if (this.#state === 'ended') return;
    if (problem !== undefined) this.#warn(problem);
    this.#state = 'ended';
    this.#waiting = [];
    // Not awaited, because a thread in a blocking system call ends only when the call returns.
    void this.#thread.terminate();
    this.#ended.resolve();
  }

  #warn(message: string): void {
    if (this.#problems.has(message) || this.#problems.size >= maxLoggedProblems) return;
    this.#problems.add(message);
    this.#onProblem(message);
  }
}
