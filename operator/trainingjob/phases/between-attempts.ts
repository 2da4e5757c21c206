import { timestamp } from '@hayate/crds/object-meta.ts';
import { groupAttemptOf } from '@hayate/crds/recovery.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { hasEnded, type Pod } from '../../kube/core.ts';
import { controllerOf } from '../../kube/object.ts';
import {
  conditionOf,
  type DesiredCondition,
  isFinished,
  isTrue,
  normal,
  startMessage,
  usesKueue,
  withConditions,
} from '../conditions.ts';
import { type Plan, type PlanSettings, type Wait, withRequeue } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import { nodesToAvoid } from '../failure/avoided-nodes.ts';
import { backoffMs, failuresWithCheckpoint, yieldBackoffMs } from '../failure/backoff.ts';
import { isGracefulStop, workerState } from '../failure/diagnosis.ts';
import { hasSilentKubelet } from '../failure/lost-nodes.ts';
import { decideRestart } from '../failure/policy.ts';
import type { Observed } from '../observe.ts';
import type { ConditionReason } from '../reasons.ts';
import { pendingRecovery, replacedIn, survivorFailures } from '../recovery.ts';
import { isAwaited, isTerminating, type Removal, removePods, waitForEnd } from '../removal.ts';
import { specChangeEvents } from '../spec-change.ts';
import { rescheduleDelayMs, waitForScheduler } from '../startup.ts';
import { fail, waitForNextAttempt } from '../status/end-attempt.ts';
import { completeStatus, countWorkers, isMember, noWorkers, withProgress, withReady } from '../status/status.ts';
import { imageForAttempt, skewProblem } from '../worker-image.ts';
import { attemptOf, indexOf } from '../worker-pod.ts';

/** Starts the next attempt. First waits for the backoff, and for the deletion of the pods that will be replaced. */
export function prepareAttempt(observed: Observed, job: Job, settings: PlanSettings): Plan {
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
  // If the job resumes from a deleted job of the same name, wait for that job's rank 0 to save its final checkpoint.
  const { resumeFrom } = job.spec.checkpoint;
  const isResumed = (pod: Pod) => resumeFrom === job.name || resumeFrom === controllerOf(pod)?.uid;
  const savers = resumeFrom === undefined ? [] : observed.orphans.filter((pod) => indexOf(pod) === 0 && isResumed(pod));
  const blocker = [...pods, ...savers.filter(isTerminating)].find((pod) =>
    isAwaited(observed, pod, recovery !== undefined),
  );
  if (blocker !== undefined || waitMs > 0) {
    const { overdue, ...removal } = removePods(observed, job, pods);
    // While individual pods are being replaced, keep the old worker counts. Otherwise every pod that becomes unready
    // would cause a status write.
    const waiting = recovery ? status : { ...status, workers: countWorkers(observed, job) };
    const wait = blocker === undefined ? waitForNextAttempt(status, waitMs) : waitForEnd(observed, blocker);
    const next = completeStatus(observed, waiting, [overdue ?? waitingCondition(status, wait)]);
    const requeueAfterMs = Math.min(waitMs, removal.requeueAfterMs ?? waitMs);
    return { ...removal, ...(blocker === undefined && { requeueAfterMs }), status: next, events: [], wait };
  }
  const image = imageForAttempt(status, job, settings);
  if (image === undefined) return waitForNewerOperator(observed, job, settings);
  // A deleted job of the same name may have left pods behind. Pod names contain the attempt number, so start above the
  // attempt numbers of those pods to avoid a name collision.
  const attempt = (status.attempt || Math.max(0, ...observed.orphans.map(attemptOf))) + 1;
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
    ...image,
  };
  const next = completeStatus(observed, started, [
    { type: 'Suspended', status: false, reason: 'Resumed', message },
    { type: 'Running', status: false, reason: 'Starting', message },
  ]);
  const failure = status.failures?.find((each) => each.attempt === status.attempt);
  const reusable = failure?.class === 'credentials' ? undefined : status.credentials;
  return {
    actions: [],
    status: next,
    events: [normal('Started', message)],
    wait: waitForScheduler(attempt),
    credentialsRequest: { job, attempt, reusable },
  };
}

/** Holds a job whose workers would refuse this operator's config, which would fail the job for good. */
function waitForNewerOperator(observed: Observed, job: Job, settings: PlanSettings): Plan {
  const { status, pods } = observed;
  const message = skewProblem(status, job, settings)!;
  const { overdue: _, ...removal } = removePods(observed, job, pods);
  const next = completeStatus(observed, { ...status, workers: countWorkers(observed, job) }, [
    { type: 'Running', status: false, reason: 'VersionSkew', message },
  ]);
  return { ...removal, status: next, events: [], wait: { for: 'User', message } };
}

/**
 * Whether the workers were told to stop, for example by an eviction, but finished training within their grace period.
 * Rank 0 exits last, so its success proves that the other ranks have finished, even if their pods are gone or silent.
 */
export function hasSucceededWhileStopping({ status, pods, succeededAttempt = -1, nodes, nowMs }: Observed): boolean {
  const first = groupAttemptOf(status);
  const failure = status.failures?.find(({ attempt }) => attempt === status.attempt);
  if (failure !== undefined && !isGracefulStop(failure)) return false;
  const hasSucceeded = (pod: Pod) => workerState(pod, nowMs).kind === 'succeeded';
  const group = pods.filter((pod) => attemptOf(pod) >= first);
  if (succeededAttempt < first && !group.some((pod) => indexOf(pod) === 0 && hasSucceeded(pod))) return false;
  return group.every((pod) => hasSucceeded(pod) || hasSilentKubelet(pod, nodes));
}

/** Fails the job if a pod that the next attempt would keep has failed and matches a FailJob rule. */
function failByRule(observed: Observed, { spec }: Job): Plan | undefined {
  const { attempt = 0, failures = [] } = observed.status;
  const decision = survivorFailures(observed)
    .map((termination) =>
      decideRestart(termination, { attempt, history: failures, restarts: 0, policy: spec.failurePolicy }),
    )
    .find(({ reason }) => reason === 'FailurePolicy');
  if (decision === undefined) return undefined;
  const status = { ...observed.status, failures: decision.failures };
  return fail({ ...observed, status }, decision.reason, `attempt ${attempt}: ${decision.message}`);
}

function delayMsOf(job: Job, status: TrainingJobStatus): number {
  const reason = conditionOf(status, 'Restarting')?.reason;
  if (reason === 'Yielded') return yieldBackoffMs(job, status.scheduling);
  if (reason === 'PartiallyScheduled' || reason === 'PodsRefused') return rescheduleDelayMs(job, status.attempt ?? 0);
  // Evicted workers save a checkpoint after their failure was recorded. That checkpoint ends the backoff too.
  return backoffMs(job, failuresWithCheckpoint(status));
}

function waitingCondition(status: TrainingJobStatus, wait: Wait): DesiredCondition {
  const notRunning = { type: 'Running', status: false } as const;
  const restarting = conditionOf(status, 'Restarting');
  if (restarting?.status !== 'True') return { ...notRunning, reason: 'PodTerminating', message: wait.message };
  return { ...notRunning, reason: restarting.reason as ConditionReason, message: restarting.message };
}

/** The longest requeue delay, one day. A distant deadline could otherwise exceed Node's timer limit of 24.8 days. */
const maxRequeueMs = 86_400_000;

/** Fails a job that exceeds `spec.activeDeadlineSeconds`. If `plan` already finishes the job, `plan` is kept. */
export function enforceDeadline(observed: Observed, job: Job, plan: Plan): Plan {
  const seconds = job.spec.activeDeadlineSeconds;
  const { startTime } = observed.status;
  if (seconds === undefined || startTime === undefined || isFinished(plan.status)) return plan;
  const leftMs = observed.timeLeft('deadline', seconds * 1000, Date.parse(startTime));
  if (leftMs > 0) return { ...plan, requeueAfterMs: Math.min(leftMs, plan.requeueAfterMs ?? maxRequeueMs) };
  return fail(observed, 'DeadlineExceeded', `the job was active longer than spec.activeDeadlineSeconds (${seconds} s)`);
}

/** Deletes a finished job's pods according to `cleanup.pods`, and deletes the job after its TTL. */
export function cleanUp(observed: Observed, job: Job): Plan {
  const { pods, status, nowMs } = observed;
  const { cleanup } = job.spec;
  // Some pods are stopped even with `cleanup.pods: None`. A job that exceeded its deadline or has no storage must not
  // train on. A job that Kueue manages must free its GPUs for the other jobs in the queue.
  const failure = conditionOf(status, 'Failed')?.reason;
  const mustStop = failure === 'DeadlineExceeded' || failure === 'NoVolume' || usesKueue(status);
  const toDelete = pods.filter((pod) => {
    if (cleanup.pods === 'None' && !mustStop) return false;
    return cleanup.pods === 'All' || isUnfinished(pod, nowMs);
  });
  const { overdue: _, ...removal } = removePods(observed, job, toDelete);
  const conditions = (status.conditions ?? []).map((c) => ({ ...c, observedGeneration: job.generation }));
  const current = { ...status, observedGeneration: job.generation, conditions };
  const settled = withConditions(current, job.generation, nowMs, []);
  const plan: Plan = {
    ...removal,
    wait: 'Nothing',
    status: withReady(withProgress(settled, observed), observed, job),
    events: specChangeEvents(observed, job),
  };
  const ttl = cleanup.ttlSecondsAfterFinished;
  if (ttl === undefined) return plan;
  const leftMs = observed.timeLeft('ttl', ttl * 1000, Date.parse(status.completionTime ?? timestamp(nowMs)));
  if (leftMs > 0) return withRequeue(plan, leftMs);
  return { ...plan, actions: [{ kind: 'deleteJob', name: job.name, uid: job.uid }] };
}

function isUnfinished(pod: Pod, nowMs: number): boolean {
  if (hasEnded(pod)) return false;
  const state = workerState(pod, nowMs);
  const hasExited = state.kind === 'succeeded' || (state.kind === 'failed' && state.termination.exitCode !== undefined);
  return !hasExited || pod.spec.containers.length > 1;
}

/**
 * Records the suspension in the status, and deletes the pods in a later reconcile. The job's spec need not be valid.
 * @param workers the current counts of the job's workers
 */
export function suspend(observed: Observed, workers: TrainingJobStatus['workers']): Plan {
  const { job, status, pods } = observed;
  const { startTime: _start, ...stopped } = status;
  const why = { reason: 'Suspended', message: 'spec.suspend is true; all workers are deleted' } as const;
  const { nextTime: _, ...restarts } = { counted: 0, ...status.restarts };
  const isStopped = isTrue(status, 'Suspended');
  const { overdue, ...removal }: Removal = isStopped ? removePods(observed, job, pods) : { actions: [] };
  const next = completeStatus(observed, { ...stopped, restarts, ...(workers && { workers }) }, [
    overdue ?? { type: 'Running', status: false, ...why },
    { type: 'Restarting', status: false, ...why },
    { type: 'Suspended', status: true, ...why },
  ]);
  const events = isStopped ? [] : [normal('Suspended', why.message)];
  return { ...removal, status: next, events, wait: { for: 'User', message: why.message } };
}
