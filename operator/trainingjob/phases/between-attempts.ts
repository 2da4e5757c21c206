import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { accepted, conditionOf, type DesiredCondition, normal, startMessage } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import { nodesToAvoid } from '../failure/avoided-nodes.ts';
import { backoffMs, yieldBackoffMs } from '../failure/backoff.ts';
import { decideRestart } from '../failure/policy.ts';
import type { Observed } from '../observe.ts';
import type { ConditionReason } from '../reasons.ts';
import { pendingRecovery, replacedIn, survivorFailures } from '../recovery.ts';
import { isAwaited, removePods } from '../removal.ts';
import { rescheduleDelayMs } from '../startup.ts';
import { fail } from '../status/end-attempt.ts';
import { completeStatus, countWorkers, isMember, noWorkers } from '../status/status.ts';

/** Starts the next attempt once the pods that it replaces are deleted and the backoff has elapsed. */
export function prepareAttempt(observed: Observed, job: Job): Plan {
  const failed = failByRule(observed, job);
  if (failed !== undefined) return failed;
  const { status, nowMs } = observed;
  const size = job.spec.workers.replicas;
  const recovery = pendingRecovery(observed, job);
  const pods = observed.pods.filter((pod) => recovery === undefined || !isMember(pod, { recovery }, size));
  const delayMs = delayMsOf(job, status);
  const { nextTime } = status.restarts ?? {};
  const nextMs = nextTime === undefined ? nowMs : Date.parse(nextTime);
  const waitMs = observed.timeLeft('next attempt', delayMs, nextMs - delayMs);
  const isBlocked = pods.some((pod) => isAwaited(observed, job, pod, recovery !== undefined));
  if (isBlocked || waitMs > 0) {
    const { overdue, ...removal } = removePods(observed, job, pods);
    // The counts are frozen during a recovery, or each survivor that becomes unready would cost a write.
    const waiting = recovery ? status : { ...status, workers: countWorkers(observed, job) };
    const next = completeStatus(observed, waiting, overdue ? [accepted, overdue] : waitingConditions(status));
    const requeueAfterMs = Math.min(waitMs, removal.requeueAfterMs ?? waitMs);
    return { ...removal, ...(!isBlocked && { requeueAfterMs }), status: next, events: [] };
  }
  const attempt = (status.attempt ?? 0) + 1;
  const message = startMessage(attempt, job.spec.workers.replicas);
  const { nextTime: _over, ...restarts } = { counted: 0, ...status.restarts };
  const { avoidedNodes: _previous, recovery: _replaced, ...kept } = status;
  const avoidedNodes = nodesToAvoid(job, status, nowMs);
  const created = recovery ? size - replacedIn(recovery, attempt).length : 0;
  const started: TrainingJobStatus = {
    ...kept,
    ...(avoidedNodes && { avoidedNodes }),
    ...(recovery && { recovery }),
    attempt,
    restarts,
    workers: { ...noWorkers, desired: size, created, summary: `0/${size}` },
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

/** Applies FailJob rules to survivors. Any other failed survivor is replaced as part of the pending restart. */
function failByRule(observed: Observed, { spec }: Job): Plan | undefined {
  const { attempt = 0, failures = [] } = observed.status;
  const decision = survivorFailures(observed)
    .map((termination) => decideRestart(termination, attempt, failures, 0, spec.failurePolicy))
    .find(({ reason }) => reason === 'FailurePolicy');
  if (decision === undefined) return undefined;
  const status = { ...observed.status, failures: decision.failures };
  return fail({ ...observed, status }, decision.reason, `attempt ${attempt}: ${decision.message}`);
}

function delayMsOf(job: Job, status: TrainingJobStatus): number {
  const reason = conditionOf(status, 'Restarting')?.reason;
  if (reason === 'Yielded') return yieldBackoffMs(job, status.scheduling);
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
