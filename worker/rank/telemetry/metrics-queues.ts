import type { Warning } from '@hayate/crds/warnings.ts';
import type { Termination } from '../../errors/termination.ts';
import type { Rank0Questions } from '../../io/rank0.ts';
import type { MetricsReport } from '../../program/callbacks.ts';
import { programDirectory } from '../../program/directory.ts';
import { CallbackRunner } from '../callbacks/runner.ts';
import { type Context, times } from '../context.ts';
import { mayBeSecondary } from '../termination.ts';
import { MlflowRun, statusAfter } from './mlflow.ts';

/** The attempt that shows the state of the queues in its status. */
export interface QueueListener {
  onMlflowRun: (url: string) => void;
  /** Called with undefined once MLflow has all metrics again. */
  onMlflowProblem: (message: string | undefined) => void;
  onWarning: (warning: Warning) => void;
}

/**
 * Holds the metrics that rank 0 has yet to send to MLflow and to the program's callbacks. They belong to the process,
 * because the steps before a checkpoint are not repeated, and so would be lost with an attempt.
 */
export class MetricsQueues {
  readonly #context: Context;
  #listener: QueueListener | undefined;
  readonly #rank0: Partial<Rank0Questions> = {};
  #callbacks: CallbackRunner | undefined;
  #callbackWarning: Warning | undefined;
  #mlflow: MlflowRun | undefined;
  #mlflowRun: string | undefined;
  #mlflowProblem: string | undefined;

  constructor(context: Context) {
    this.#context = context;
  }

  /** Makes `listener` the current attempt, and tells it what earlier attempts were told. */
  attach(listener: QueueListener): void {
    this.#listener = listener;
    if (this.#mlflowRun !== undefined) listener.onMlflowRun(this.#mlflowRun);
    if (this.#mlflowProblem !== undefined) listener.onMlflowProblem(this.#mlflowProblem);
    if (this.#callbackWarning !== undefined) listener.onWarning(this.#callbackWarning);
  }

  openMlflow(firstJobUid: string): void {
    if (!process.env['MLFLOW_TRACKING_URI']) return;
    if (this.#mlflow !== undefined) return this.#mlflow.setStatus('RUNNING');
    const { config, now } = this.#context;
    const onOpened = (url: string) => this.#listener?.onMlflowRun((this.#mlflowRun = url));
    const onProblem = (message: string | undefined) => this.#listener?.onMlflowProblem((this.#mlflowProblem = message));
    this.#mlflow = new MlflowRun({ config, firstJobUid, env: process.env, now, onOpened, onProblem });
  }

  /** Starts the callbacks, unless those of an earlier attempt still run. */
  openCallbacks(rank0: Rank0Questions | undefined): void {
    Object.assign(this.#rank0, rank0);
    if (this.#callbacks?.hasEnded === false) return;
    const { config } = this.#context;
    const { program, seed, parameters } = config.training;
    const { name, namespace, uid } = config.job;
    const context = { parameters, job: { name, namespace, uid } };
    const directory = programDirectory(process.env, process.cwd());
    const onProblem = (message: string) => {
      this.#callbackWarning = { reason: 'CallbackFailed', message };
      this.#listener?.onWarning(this.#callbackWarning);
    };
    this.#callbacks = new CallbackRunner({ program, directory, seed, context }, onProblem, this.#rank0);
  }

  report(report: MetricsReport): void {
    this.#callbacks?.report(report);
    this.#mlflow?.report(report);
  }

  /** Records that an attempt has failed, while the process waits for the next one. */
  interrupt(termination: Termination): void {
    this.#mlflow?.setStatus(statusAfter(termination));
  }

  /** Sends what is left, as the process exits. `termination` is undefined if training has finished. */
  async end(termination: Termination | undefined): Promise<void> {
    const { callbacksMs, mlflowMs } = this.#timeoutsAfter(termination);
    await Promise.all([
      this.#callbacks?.end(termination === undefined ? 'finished' : 'interrupted', callbacksMs),
      this.#mlflow?.end(termination === undefined ? 'FINISHED' : statusAfter(termination), mlflowMs),
    ]);
  }

  /** The job waits for the exit of a rank that has failed or was stopped, but not for one that has only lost a peer. */
  #timeoutsAfter(termination: Termination | undefined): { callbacksMs: number; mlflowMs: number } {
    if (termination === undefined)
      return { callbacksMs: times.callbacksFinishedMs, mlflowMs: times.callbacksFinishedMs };
    if (mayBeSecondary(termination, this.#context.config.rank))
      return { callbacksMs: times.queuesAfterPeerFailureMs, mlflowMs: times.queuesAfterPeerFailureMs };
    return { callbacksMs: times.callbacksInterruptedMs, mlflowMs: times.mlflowInterruptedMs };
  }
}
