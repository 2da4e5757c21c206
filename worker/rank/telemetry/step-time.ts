/* What a run's steps have taken, and what they would take under another schedule. */
import type { StepTime } from '@hayate/crds/step-time.ts';
import type { ScheduleComparison, WorkerReport } from '@hayate/crds/worker-report.ts';
import { compareSchedules } from '../../communication/schedule/comparison.ts';
import type { TrialResult } from '../../communication/schedule/order-trial.ts';
import { computeSecondsOf, scaled } from '../../communication/schedule/predict-step.ts';
import { type Timeline, withMeasuredTimes } from '../../communication/timeline/recorded-step.ts';
import type { AllReducePlan, LinkConstants } from '../../communication/types.ts';
import type { BuildSummary } from '../../compile/summary.ts';
import type { StepDone } from '../../step/messages.ts';

export interface TimedRun {
  rank: number;
  worldSize: number;
  built?: BuildSummary;
  /** The all-reduce plan and the network measurements that the ranks agreed on. Set after rendezvous. */
  agreed?: { plan: AllReducePlan; constants: LinkConstants };
  /** The last step of this attempt. */
  lastStep?: StepDone;
  /** Totals of this attempt. `dataSeconds` is the time spent waiting for input data. */
  trained: { steps: number; seconds: number; dataSeconds: number };
  exposedSeconds: number;
  /** The step times from this attempt's trial of both orders. */
  measuredOrders?: TrialResult['measured'];
  /** Detailed timings of a few recorded steps. Until this attempt records a step, they come from an earlier attempt. */
  timeline?: Timeline;
}

/** Splits the mean step of this attempt into its parts. */
export function stepTimeOf({ trained, exposedSeconds, lastStep }: TimedRun): { stepTime?: StepTime } {
  const { steps, seconds, dataSeconds } = trained;
  if (steps === 0) return {};
  const work = Object.entries(lastStep?.workSeconds ?? {});
  const workSeconds = work.reduce((sum, [, each]) => sum + each, 0);
  const busySeconds = seconds - dataSeconds - exposedSeconds;
  // A GPU may have begun the next step when it reports one, so its totals can be a little ahead.
  const share = workSeconds > busySeconds ? busySeconds / workSeconds : 1;
  const totals = {
    data: dataSeconds,
    ...Object.fromEntries(work.map(([part, each]) => [part, share * each])),
    communication: exposedSeconds,
    other: busySeconds - workSeconds,
  };
  const parts = Object.entries(totals).flatMap(([part, total]) => (total > 0 ? [[part, total / steps] as const] : []));
  return { stepTime: { steps, seconds: seconds / steps, parts: Object.fromEntries(parts) } };
}

/** Predicts the step under each schedule, from the measured network and the measured time of the computation. */
export function scheduleOf(run: TimedRun): { schedule?: ScheduleComparison } {
  const { rank, worldSize, built, agreed, timeline, trained, measuredOrders } = run;
  const computeSeconds = (trained.seconds - run.exposedSeconds) / trained.steps;
  if (rank > 0 || worldSize === 1 || built === undefined || agreed === undefined || !computeSeconds) return {};
  // Only a recorded step has the time of each layer. A short attempt has none, and uses the planner's estimates.
  const hasRecordedStep = timeline?.constants === agreed.constants;
  const byLayer = hasRecordedStep ? withMeasuredTimes(built.operations, timeline.steps) : built.operations;
  const operations = scaled(byLayer, computeSeconds / computeSecondsOf(byLayer));
  const predicted = compareSchedules(operations, agreed.plan, agreed.constants, built.orderObstacle);
  return { schedule: { ...predicted, ...(measuredOrders && { measured: measuredOrders }) } };
}

/** The speedup of scheduled all-reduce over FIFO order. Only rank 0 of an unsharded job with several ranks has one. */
export function orderSpeedupOf(run: TimedRun): WorkerReport['schedule'] {
  const { schedule } = run.built?.sharding === 'None' ? scheduleOf(run) : {};
  if (schedule === undefined) return undefined;
  const { prioritySeconds, fifoSeconds = Number.NaN } = schedule.measured ?? schedule;
  const speedup = fifoSeconds / prioritySeconds;
  const source = schedule.measured === undefined ? 'Predicted' : 'Measured';
  return Number.isFinite(speedup) ? { order: schedule.order, speedup, source } : undefined;
}
