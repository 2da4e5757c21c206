import { access, constants } from 'node:fs/promises';
import type { WorkerReport } from '@hayate/crds/worker-config.ts';
import { disk } from '../../checkpoint/directory.ts';
import { type History, type ValidationResult, withValidation } from '../../checkpoint/history.ts';
import type { Outcome } from '../../checkpoint/outcome.ts';
import type { Built } from '../../compile/summary.ts';
import { totalSteps } from '../../data/epochs.ts';
import type { StepDone } from '../../step/messages.ts';
import { gapOf } from '../../timeline/gap.ts';
import type { RecordedStep } from '../../timeline/recorded-step.ts';
import type { Finished } from '../compute-link.ts';
import type { Context } from '../context.ts';
import { telemetryAddress } from '../environment.ts';
import { checkpointDirectory } from '../restore.ts';
import { TensorBoardRun } from '../tensorboard/run.ts';
import { serveTelemetry } from './http.ts';
import { createMetrics, type Metrics } from './metrics.ts';
import {
  beginRun,
  finalReport,
  historyOf,
  type Run,
  stepSeconds,
  withRecorded,
  withStep,
  workerReport,
} from './report.ts';
import { writeReport } from './write-report.ts';

interface Earlier {
  /** How the training had ended. */
  outcome?: Outcome | undefined;
  history?: History | undefined;
  /** How the weights that the program starts with fit the model. */
  initialWeights?: readonly string[] | undefined;
}

/** What this rank tells the world about itself, kept up to date as the run goes on. */
export class Telemetry {
  readonly #context: Context;
  readonly #startedMs: number;
  readonly #metrics: Metrics;
  #sentBytes: (steps: number) => Promise<Readonly<Record<string, number>>> = async () => ({});
  #firstStep = 0;
  #run: Run;
  #ready = false;
  /** On rank 0, while there are steps to do. */
  #board: TensorBoardRun | undefined;

  constructor(context: Context) {
    this.#context = context;
    this.#startedMs = context.clock();
    this.#run = beginRun(context.config, context.engine, context.settings);
    this.#metrics = createMetrics({
      config: context.config,
      engine: { engine: context.engine, ...context.settings },
      bytesByCollective: () => this.#bytesByCollective(),
      memory: () => ({
        predictedBytes: this.#run.built?.predictedPeakBytes ?? 0,
        measuredBytes: this.#run.measuredPeakBytes,
        device: this.#run.deviceMemory,
        reuse: this.#run.reuse,
      }),
    });
  }

  /** Opens the port; throws PortInUseError. Resolves to a function that closes it, and whatever else was opened since. */
  async serve(): Promise<() => Promise<void>> {
    const { port, close } = await serveTelemetry({
      ...telemetryAddress(this.#context.environment),
      metrics: this.#metrics.render,
      ready: () => this.#ready,
      status: () => (this.#run.rank === 0 && this.#run.totalSteps > 0 ? workerReport(this.#run) : undefined),
    });
    if (this.#context.environment.process !== undefined) process.send?.(port);
    return async () => {
      await Promise.all([close(), this.#board?.close()]);
    };
  }

  /** From now on `read` tells how many bytes this rank has sent by which collective, given the steps that it has done since its start. */
  countBytes(read: (steps: number) => Promise<Readonly<Record<string, number>>>): void {
    this.#sentBytes = read;
  }

  #bytesByCollective(): Promise<Readonly<Record<string, number>>> {
    return this.#sentBytes(this.#run.step - this.#firstStep);
  }

  /** What rank 0 would answer on /status now; undefined before training has started, and on other ranks. */
  get lastReport(): WorkerReport | undefined {
    return this.#ready && this.#run.rank === 0 ? workerReport(this.#run) : undefined;
  }

  get stepsDone(): number {
    return this.#run.step;
  }

  /** A step that no rank can have passed half a second from now: ranks are at most one step apart. */
  get unreachedStep(): number {
    return this.#run.step + 2 + Math.ceil(0.5 / Math.max(stepSeconds(this.#run) ?? 1, 1e-4));
  }

  /** What a page about the training would show now. */
  get history(): History {
    return historyOf(this.#run, this.#context.config, this.#context.now());
  }

  /**
   * The training starts at `step`. From now on this worker is ready. `earlier` is what is known of the training from
   * before.
   */
  started(built: Built, agreed: NonNullable<Run['agreed']>, step: number, earlier: Earlier = {}): void {
    const { outcome, history, initialWeights } = earlier;
    const { spans = [], validations = [], timeline } = history ?? {};
    this.#run = {
      ...this.#run,
      built,
      agreed,
      totalSteps: totalSteps(this.#context.config.training, built.datasetSize),
      step,
      spans,
      validations,
      ...(timeline && { timeline }),
      ...(outcome === undefined ? {} : { outcome }),
      ...(initialWeights && { initialWeights }),
    };
    for (const last of validations.slice(-1)) this.#metrics.validated(last);
    this.#firstStep = step;
    this.#ready = true;
    if (this.#run.rank === 0 && step < this.#run.totalSteps) this.#board = this.#openBoard(step);
  }

  #openBoard(step: number): TensorBoardRun {
    const { config, log, now } = this.#context;
    const onFailure = (message: string) => log.warn(`${message}; the training goes on`);
    return new TensorBoardRun({
      config,
      steps: this.#run.totalSteps,
      directory: checkpointDirectory(this.#context),
      step,
      now,
      storage: disk,
      onFailure,
    });
  }

  stepped(step: StepDone): void {
    this.#run = withStep(this.#run, step);
    this.#metrics.step(step);
    this.#board?.stepped(step);
  }

  /** What rank 0 did in a step. */
  recorded(step: RecordedStep): void {
    this.#run = withRecorded(this.#run, step);
    if (this.#run.timeline !== undefined) this.#metrics.recorded(gapOf(this.#run.timeline, step));
  }

  /** `loss` is the mean over all ranks of a recent step, or of the last. */
  averaged(loss: number): void {
    this.#run = { ...this.#run, loss };
    this.#metrics.loss(loss);
  }

  saved(step: number): void {
    this.#run = { ...this.#run, checkpoint: { step, time: this.#context.now().toISOString() } };
  }

  /** What validation samples say of the model; the same on all ranks. */
  validated(result: ValidationResult): void {
    this.#run = { ...this.#run, validations: withValidation(this.#run.validations, result) };
    this.#metrics.validated(result);
    this.#board?.validated(result);
  }

  ended({ state, stoppedEarly, measuredPeakBytes }: Finished, weightsDigest: string): void {
    this.#run = {
      ...this.#run,
      step: state.step,
      weightsDigest,
      ...(stoppedEarly !== undefined && { stoppedEarly }),
      measuredPeakBytes: Math.max(this.#run.measuredPeakBytes, measuredPeakBytes),
    };
  }

  /** `folder`: where rank 0 has written the trained model. */
  exported(folder: string | undefined): void {
    if (folder !== undefined) this.#run = { ...this.#run, model: folder };
  }

  /**
   * Writes the final report to the working directory, and returns it with the last report of /status. In a cluster the directory
   * is read-only and nothing is written. Throws StorageError.
   */
  async report(): Promise<Outcome> {
    const seconds = (this.#context.clock() - this.#startedMs) / 1000;
    const bytesByCollective = await this.#bytesByCollective();
    const final = finalReport(this.#run, { seconds, bytesByCollective });
    if (await isWritable('.')) await writeReport('.', final);
    return { report: workerReport(this.#run), final };
  }
}

async function isWritable(directory: string): Promise<boolean> {
  return await access(directory, constants.W_OK).then(
    () => true,
    () => false,
  );
}
