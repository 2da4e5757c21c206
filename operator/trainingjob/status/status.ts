import { isDeepStrictEqual } from 'node:util';
import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { poorFit } from '@hayate/crds/worker-config.ts';
import type { Pod } from '../../kube/core.ts';
import { isTrue, type Wanted, withConditions } from '../conditions.ts';
import { type Job, selectorOf } from '../desired/labels.ts';
import type { Observed } from '../observe.ts';
import { attemptOf, indexOf, type WorkerState, workerState } from '../restart.ts';

/** Shortest time between two writes of progress alone. */
const progressEveryMs = 15_000;

/** Completes a status before it is written: conditions, progress, and the fields that every status carries. */
export function completeStatus(
  observed: Observed,
  status: TrainingJobStatus,
  wanted: readonly Wanted[],
): TrainingJobStatus {
  const { identity, nowMs } = observed;
  const kept = { ...status, observedGeneration: identity.generation, selector: selectorOf(identity) };
  if (status.workers !== undefined) kept.replicas = status.workers.created;
  const conditions = [...wanted, ...weightsCondition(observed)];
  return withProgress(withConditions(kept, identity.generation, nowMs, conditions), observed);
}

/** Says whether the program's `initialWeights` are those of its model. A restart from a checkpoint leaves the condition as it is. */
function weightsCondition({ report }: Observed): Wanted[] {
  const [first, ...more] = report?.initialWeights ?? [];
  if (first === undefined) return [];
  const isPoor = first.startsWith(poorFit);
  const message = [isPoor ? first.slice(poorFit.length) : first, ...more].join('; ');
  return [{ type: 'InitialWeightsFit', status: !isPoor, reason: isPoor ? 'FewInitialWeights' : 'Loaded', message }];
}

/** Counts of a group of which no pod exists yet. */
export const noWorkers = { desired: 0, created: 0, ready: 0, succeeded: 0, failed: 0 };

/** Counts the pods of the current attempt by their state. */
export function countWorkers(observed: Observed, job: Job): NonNullable<TrainingJobStatus['workers']> {
  const attempt = observed.status.attempt ?? 0;
  const desired = job.spec.workers.replicas;
  const states = observed.pods
    .filter((pod) => isMember(pod, attempt, Number.MAX_SAFE_INTEGER))
    .map((pod) => workerState(pod, observed.nowMs));
  const count = (holds: (state: WorkerState) => boolean) => states.filter(holds).length;
  const ready = count((state) => state.kind === 'running' && state.ready);
  return {
    desired,
    created: states.length,
    ready,
    succeeded: count((state) => state.kind === 'succeeded'),
    failed: count((state) => state.kind === 'failed'),
    summary: `${ready}/${desired}`,
  };
}

/** Updates how many workers of a finished job are ready, since its pods may be deleted. All other counts stay as they were. */
export function withReady(status: TrainingJobStatus, observed: Observed, job: Job): TrainingJobStatus {
  if (status.workers === undefined) return status;
  const { ready } = countWorkers(observed, job);
  return { ...status, workers: { ...status.workers, ready, summary: `${ready}/${status.workers.desired}` } };
}

/** Copies rank 0's newest report into the status: every 15 s while the job runs, and at once when it does not. */
export function withProgress(status: TrainingJobStatus, observed: Observed): TrainingJobStatus {
  const { report, nowMs } = observed;
  if (report === undefined || report.attempt !== status.attempt) return status;
  const { time, ...known } = status.progress ?? { time: '' };
  const ageMs = nowMs - Date.parse(time);
  // A time in the future was written before somebody set the clock back.
  if (isTrue(status, 'Running') && ageMs >= 0 && ageMs < progressEveryMs) return status;
  const { step: reportedStep, totalSteps, stoppedEarly } = report.progress;
  // The newest report may be older than the last steps, but exit code 0 proves that the worker did them all.
  const step = isTrue(status, 'Succeeded') && stoppedEarly === undefined ? totalSteps : reportedStep;
  const progress = { ...report.progress, step };
  const checkpoint = report.checkpoint ?? status.checkpoint;
  if (isDeepStrictEqual(known, progress) && checkpoint?.step === status.checkpoint?.step) return status;
  const next = { ...status, progress: { ...progress, time: timestamp(nowMs) } };
  return checkpoint === undefined ? next : { ...next, checkpoint };
}

/** True for a pod of this attempt whose index is one of the group's. */
export function isMember(pod: Pod, attempt: number, size: number): boolean {
  const index = indexOf(pod);
  return attemptOf(pod) === attempt && index >= 0 && index < size;
}
