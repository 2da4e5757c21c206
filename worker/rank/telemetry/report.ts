import type { FinalReport, WorkerConfig, WorkerReport } from '@hayate/crds/worker-config.ts';
import { type History, type Span, type ValidationResult, withStep as withPoint } from '../../checkpoint/history.ts';
import type { Outcome } from '../../checkpoint/outcome.ts';
import { policyOf } from '../../communication/schedule/causes.ts';
import { predictStep, shortestOver } from '../../communication/schedule/predict-step.ts';
import type { AllReducePlan, LinkConstants } from '../../communication/types.ts';
import type { Built } from '../../compile/summary.ts';
import type { DeviceMemory } from '../../engine/diagnostics.ts';
import type { EngineName, EngineSettings } from '../../engine/engine.ts';
import type { Reuse } from '../../memory/measured-reuse.ts';
import type { StepDone } from '../../step/messages.ts';
import { gapOf } from '../../timeline/gap.ts';
import type { RecordedStep, Timeline } from '../../timeline/recorded-step.ts';

/**
 * What a rank knows about its run. Plain data, which {@link withStep} and assignments to its fields keep up to date.
 */
export interface Run {
  job: { uid: string; attempt: number };
  rank: number;
  worldSize: number;
  globalBatchSize: number;
  /** With training.epochs, 0 until the size of the dataset is known. */
  totalSteps: number;
  step: number;
  engine: EngineName;
  settings: EngineSettings;
  built?: Built;
  /** What all ranks have agreed on. */
  agreed?: { plan: AllReducePlan; constants: LinkConstants };
  /** Mean over all ranks. */
  loss?: number;
  /** Times of the last steps. `exposedSeconds` is the part in which the compute thread waited for sums. */
  recent: readonly { seconds: number; exposedSeconds: number }[];
  /** Steps and their time since this process started; `dataSeconds` is the part of waiting for the program's data. */
  trained: { steps: number; seconds: number; dataSeconds: number };
  exposedSeconds: number;
  /** Curves since the very first step, also over restarts. */
  spans: readonly Span[];
  validations: readonly ValidationResult[];
  /** That of an earlier attempt, until this one has recorded a step. */
  timeline?: Timeline;
  /** Why the training ended before its last step, if it did so by itself. */
  stoppedEarly?: string;
  measuredPeakBytes: number;
  /** That of the last step. Its peak is that of the whole run. */
  deviceMemory?: DeviceMemory;
  /** That of the one step whose buffers were watched. */
  reuse?: Reuse;
  checkpoint?: { step: number; time: string };
  weightsDigest?: string;
  /** Folder with the trained model. */
  model?: string;
  /** How the weights that the program starts with fit the model, in sentences. */
  initialWeights?: readonly string[];
  /** How this training ended in an earlier attempt; there is nothing to add. */
  outcome?: Outcome;
}

/** Number of steps over which rates are computed. */
const recentSteps = 20;

export function beginRun(config: WorkerConfig, engine: EngineName, settings: EngineSettings): Run {
  return {
    job: { uid: config.job.uid, attempt: config.job.attempt },
    rank: config.rank,
    worldSize: config.worldSize,
    globalBatchSize: config.training.globalBatchSize,
    totalSteps: config.training.steps ?? 0,
    step: 0,
    engine,
    settings,
    recent: [],
    trained: { steps: 0, seconds: 0, dataSeconds: 0 },
    exposedSeconds: 0,
    spans: [],
    validations: [],
    measuredPeakBytes: 0,
  };
}

export function withStep(run: Run, done: StepDone): Run {
  const { step, loss, seconds, dataSeconds, exposedSeconds, measuredPeakBytes, deviceMemory, reuse } = done;
  const point = { step, seconds, waitedSeconds: exposedSeconds };
  return {
    ...run,
    step,
    recent: [...run.recent, { seconds, exposedSeconds }].slice(-recentSteps),
    trained: {
      steps: run.trained.steps + 1,
      seconds: run.trained.seconds + seconds,
      dataSeconds: run.trained.dataSeconds + dataSeconds,
    },
    exposedSeconds: run.exposedSeconds + exposedSeconds,
    spans: loss === undefined ? run.spans : withPoint(run.spans, { ...point, loss }),
    measuredPeakBytes: Math.max(run.measuredPeakBytes, measuredPeakBytes),
    ...(deviceMemory === undefined ? {} : { deviceMemory }),
    ...(reuse === undefined ? {} : { reuse }),
  };
}

/** Number of recorded steps that are kept. */
const maxRecorded = 6;

export function withRecorded(run: Run, step: RecordedStep): Run {
  const { agreed, built, rank, worldSize } = run;
  if (agreed === undefined || built?.work === undefined) return run;
  const { plan, constants } = agreed;
  // The steps that an earlier attempt has recorded belong to another plan.
  const before = run.timeline?.constants === constants ? run.timeline.steps : [];
  const timeline: Timeline = {
    rank,
    worldSize,
    ranksPerHost: plan.ranksPerHost,
    order: plan.order,
    chunkBytes: plan.chunkBytes,
    constants,
    layers: built.work.map(({ gradientBytes }, at) => ({ name: built.layerNames?.[at] ?? '', gradientBytes })),
    buckets: plan.buckets.map(({ layer, elements, collective, reason }) => ({ layer, elements, collective, reason })),
    steps: [...before, step].slice(-maxRecorded),
  };
  return { ...run, timeline };
}

/** Mean of the newest steps, seconds; undefined before the first. */
export function stepSeconds(run: Run): number | undefined {
  return mean(run.recent.map(({ seconds }) => seconds));
}

/** What people are told of a training that has come so far. */
export function historyOf(run: Run, { job, training }: WorkerConfig, now: Date): History {
  const { program } = training;
  return {
    job: job.name,
    program: program.builtin ?? program.module ?? '',
    workers: run.worldSize,
    globalBatchSize: run.globalBatchSize,
    time: now.toISOString(),
    spans: [...run.spans],
    validations: [...run.validations],
    ...(run.stoppedEarly !== undefined && { stoppedEarly: run.stoppedEarly }),
    ...(run.timeline && { timeline: run.timeline }),
    ...(run.built?.stepMemory && { memory: run.built.stepMemory }),
  };
}

/** What rank 0 answers on /status. */
export function workerReport(run: Run): WorkerReport {
  if (run.outcome !== undefined) return { ...run.outcome.report, job: run.job };
  const seconds = stepSeconds(run);
  const exposed = mean(run.recent.map(({ exposedSeconds }) => exposedSeconds));
  const limits = limitsOf(run);
  return {
    job: run.job,
    step: run.step,
    totalSteps: run.totalSteps,
    engine: run.engine,
    ...(run.initialWeights && { initialWeights: [...run.initialWeights] }),
    ...(isFinite(run.loss) ? { loss: run.loss } : {}),
    ...validationsOf(run),
    ...(seconds === undefined || seconds === 0 ? {} : { samplesPerSecond: run.globalBatchSize / seconds }),
    ...(seconds === undefined ? {} : { stepSeconds: seconds }),
    ...(exposed === undefined ? {} : { exposedCommunicationSeconds: exposed }),
    ...(limits && { shortestStepSeconds: limits.shortestStepSeconds }),
    ...(run.built === undefined ? {} : { memory: memoryNow(run, run.built) }),
    ...(run.checkpoint === undefined ? {} : { checkpoint: run.checkpoint }),
    ...(run.weightsDigest === undefined ? {} : { weightsDigest: run.weightsDigest }),
  };
}

function memoryNow({ measuredPeakBytes, deviceMemory }: Run, { predictedPeakBytes }: Built): WorkerReport['memory'] {
  return {
    predictedBytes: predictedPeakBytes,
    measuredBytes: measuredPeakBytes,
    ...(deviceMemory === undefined ? {} : { deviceBytes: deviceMemory.peak }),
  };
}

/** What every rank leaves behind when it has finished. */
export function finalReport(
  run: Run,
  end: { seconds: number; bytesByCollective: Readonly<Record<string, number>> },
): FinalReport {
  if (run.outcome !== undefined) return run.outcome.final;
  const buckets = run.agreed?.plan.buckets ?? [];
  const limits = limitsOf(run);
  const bucketsByCollective: Record<string, number> = {};
  for (const { collective } of buckets) bucketsByCollective[collective] = (bucketsByCollective[collective] ?? 0) + 1;
  return {
    rank: run.rank,
    worldSize: run.worldSize,
    steps: run.step,
    ...(run.initialWeights && { initialWeights: [...run.initialWeights] }),
    ...(isFinite(run.loss) ? { loss: run.loss } : {}),
    ...validationsOf(run),
    weightsDigest: run.weightsDigest ?? '',
    ...(run.model === undefined ? {} : { model: run.model }),
    engine: run.engine,
    ...run.settings,
    seconds: end.seconds,
    trained: run.trained,
    communication: {
      bytesByCollective: { ...end.bytesByCollective },
      bucketsByCollective,
      exposedSeconds: run.exposedSeconds,
      ...(limits && { limits: { ...limits, ...(run.timeline && { causes: meanCauses(run.timeline) }) } }),
      reasons: [
        ...(run.built?.choices ?? []),
        ...buckets.map(({ id, collective, reason }) => `bucket ${id}: ${collective}: ${reason}`),
      ],
    },
    memory: {
      predictedPeakBytes: run.built?.predictedPeakBytes ?? 0,
      measuredPeakBytes: run.measuredPeakBytes,
      stockPeakBytes: run.built?.stockPeakBytes ?? 0,
      ...(run.deviceMemory === undefined ? {} : { devicePeakBytes: run.deviceMemory.peak }),
      ...(run.reuse === undefined
        ? {}
        : { plannedReuseBytes: run.reuse.plannedBytes, measuredReuseBytes: run.reuse.hitBytes }),
    },
  };
}

function validationsOf({ validations, stoppedEarly }: Run): Pick<WorkerReport, 'validation' | 'best' | 'stoppedEarly'> {
  const [newest, best] = [validations.at(-1), validations.findLast(({ isBest }) => isBest)];
  // JSON has no NaN.
  const told = ({ step, metrics }: ValidationResult) => ({
    step,
    metrics: Object.fromEntries(Object.entries(metrics).filter(([, value]) => isFinite(value))),
  });
  return {
    ...(newest && { validation: told(newest) }),
    ...(best && { best: told(best) }),
    ...(stoppedEarly !== undefined && { stoppedEarly }),
  };
}

function mean(values: readonly number[]): number | undefined {
  return values.length === 0 ? undefined : values.reduce((sum, value) => sum + value, 0) / values.length;
}

function isFinite(value: number | undefined): value is number {
  return value !== undefined && Number.isFinite(value);
}

/**
 * Predicts a mean step of this rank, from its time of computing and from the link as measured at the start: the
 * shortest possible step, and the one in which no rank is late. Undefined if nothing was exchanged, or not in every
 * step.
 */
export function limitsOf({
  built,
  agreed,
  trained,
  exposedSeconds,
}: Pick<Run, 'agreed' | 'exposedSeconds'> & {
  trained: Pick<Run['trained'], 'steps' | 'seconds'>;
  built?: Pick<Built, 'work'>;
}): FinalReport['communication']['limits'] {
  if (built?.work === undefined || agreed === undefined || trained.steps === 0 || agreed.plan.worldSize === 1) {
    return undefined;
  }
  const { plan, constants } = agreed;
  const computeSeconds = (trained.seconds - exposedSeconds) / trained.steps;
  const layers = built.work.map(({ forwardSeconds, backwardSeconds, gradientBytes }) => {
    return {
      forwardSeconds: forwardSeconds * computeSeconds,
      backwardSeconds: backwardSeconds * computeSeconds,
      gradientBytes,
    };
  });
  return {
    shortestStepSeconds: shortestOver(layers, plan, constants),
    predictedStepSeconds: predictStep(layers, plan, constants, policyOf(plan)).seconds,
  };
}

/** Seconds by which each cause made the recorded steps longer, on average. */
export function meanCauses(timeline: Timeline): Record<string, number> {
  const gaps = timeline.steps.map((step) => Object.entries(gapOf(timeline, step).causes));
  const sums: Record<string, number> = {};
  for (const [cause, seconds] of gaps.flat()) sums[cause] = (sums[cause] ?? 0) + seconds / gaps.length;
  return sums;
}
