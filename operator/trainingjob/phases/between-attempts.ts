import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { accepted, conditionOf, type DesiredCondition, normal, startMessage } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import { nodesToAvoid } from '../failure/avoided-nodes.ts';
import { backoffMs, yieldBackoffMs } from '../failure/backoff.ts';
import type { Observed } from '../observe.ts';
import type { ConditionReason } from '../reasons.ts';
import { isTerminated, removePods } from '../removal.ts';
import { rescheduleDelayMs } from '../startup.ts';
import { completeStatus, countWorkers, noWorkers } from '../status/status.ts';

/** Starts the next attempt once all previous workers have terminated and the backoff has elapsed. */
export function prepareAttempt(observed: Observed, job: Job): Plan {
  const { status, nowMs } = observed;
  const pods = observed.pods.filter((pod) => !isTerminated(pod));
  const delayMs = delayMsOf(job, status);
  const { nextTime } = status.restarts ?? {};
  const nextMs = nextTime === undefined ? nowMs : Date.parse(nextTime);
  const waitMs = observed.timeLeft('next attempt', delayMs, nextMs - delayMs);
  if (pods.length > 0) {
    const { overdue, ...removal } = removePods(observed, job, pods);
    const conditions = overdue === undefined ? waitingConditions(status) : [accepted, overdue];
    const next = completeStatus(observed, { ...status, workers: countWorkers(observed, job) }, conditions);
    return { ...removal, status: next, events: [] };
  }
  if (waitMs > 0) {
    const next = completeStatus(
      observed,
      { ...status, workers: countWorkers(observed, job) },
      waitingConditions(status),
    );
    return { actions: [], status: next, events: [], requeueAfterMs: waitMs };
  }
  const attempt = (status.attempt ?? 0) + 1;
  const message = startMessage(attempt, job.spec.workers.replicas);
  const { nextTime: _over, ...restarts } = { counted: 0, ...status.restarts };
  const { avoidedNodes: _previous, ...kept } = status;
  const avoidedNodes = nodesToAvoid(job, status, nowMs);
  const started: TrainingJobStatus = {
    ...kept,
    ...(avoidedNodes && { avoidedNodes }),
    attempt,
    restarts,
    workers: { ...noWorkers, desired: job.spec.workers.replicas, summary: `0/${job.spec.workers.replicas}` },
    replicas: 0,
    startTime: status.startTime ?? timestamp(nowMs),
    attemptStartTime: timestamp(nowMs),
  };
  const next = completeStatus(observed, started, [
    accepted,
    { type: 'Suspended', status: false, reason: 'Resumed', message },
    { type: 'Running', status: false, reason: 'Starting', message },
  ]);
  const failure = status.failures?.find((each) => each.attempt === status.attempt);
  const reusable = failure?.class === 'credentials' ? undefined : status.credentials;
  return {
    actions: [],
    status: next,
    events: [normal('Started', message)],
    credentialsRequest: { job, attempt, reusable },
  };
}

function delayMsOf(job: Job, status: TrainingJobStatus): number {
  const reason = conditionOf(status, 'Restarting')?.reason;
  if (reason === 'Yielded') return yieldBackoffMs(job, status.scheduling?.yields);
  if (reason === 'PartiallyScheduled') return rescheduleDelayMs(job, status.attempt ?? 0);
  return backoffMs(job, status.failures ?? []);
}

/** Restores the cause of the restart in the Running condition, which may still report a pod that is gone by now. */
function waitingConditions(status: TrainingJobStatus): DesiredCondition[] {
  const restarting = conditionOf(status, 'Restarting');
  if (restarting?.status !== 'True') return [accepted];
  return [
    accepted,
    { type: 'Running', status: false, reason: restarting.reason as ConditionReason, message: restarting.message },
  ];
}
