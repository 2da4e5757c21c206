import { timestamp } from '@hayate/crds/object-meta.ts';
import { groupAttemptOf } from '@hayate/crds/recovery.ts';
import type { Failure, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { credentialsRefused, isSharedService, serviceUnavailable } from '@hayate/crds/waiting.ts';
import { conditionOf, hasTrained, isTrue, normal, warning } from '../conditions.ts';
import type { Plan, Wait } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import { avoidedNodesNeeded, isNodeSuspect } from '../failure/avoided-nodes.ts';
import { backoffMs, failuresWithCheckpoint, yieldBackoffMs } from '../failure/backoff.ts';
import { capitalised, type Termination } from '../failure/diagnosis.ts';
import { lossOfNode, nodeLossDetectionMs, pressureOfNode } from '../failure/lost-nodes.ts';
import { decideMemoryRetry } from '../failure/memory-retries.ts';
import { decideRestart, hasShortageSince, matches } from '../failure/policy.ts';
import type { Observed } from '../observe.ts';
import type { ConditionReason } from '../reasons.ts';
import { isRecovering, keepRunningPods, recoveryAfter, replacedIn } from '../recovery.ts';
import { rescheduleDelayMs } from '../startup.ts';
import { attemptOf } from '../worker-pod.ts';
import { completeStatus, countWorkers, withCheckpoint } from './status.ts';

/** Ends an attempt in which a worker failed. The job then either fails or restarts after a backoff. */
export function endAttempt(observed: Observed, job: Job, cause: Termination): Plan {
  const { status } = observed;
  const termination = hasTrained(status) ? cause : asCountedFailure(cause, status);
  const attempt = status.attempt ?? 0;
  // The following exits do not count as new failures:
  // - Failed workers are being replaced, and a surviving worker times out while it waits for them.
  // - Failed workers are being replaced, and a new worker turns out to have a different program or image.
  // - A service such as DNS is down, and a worker loses its connection to its peers.
  const isPeerLost = termination.class === 'peerLost';
  const hasSurvivorGivenUp = isRecovering(status)
    ? isPeerLost || termination.class === 'configuration'
    : isPeerLost && hasTrained(status) && isSharedService(status.waiting?.for);
  if (hasSurvivorGivenUp) return abandonRecovery(observed, job, `${termination.pod}: ${termination.message}`);
  const { counted, recovered = 0, uncounted = 0 } = { counted: 0, ...status.restarts };
  const memory = decideMemoryRetry(termination, job, status);
  const decision = decideRestart(memory.termination, {
    attempt,
    history: status.failures ?? [],
    restarts: counted - recovered,
    policy: job.spec.failurePolicy,
    isNodeSuspect: isNodeSuspect(termination, status, observed.pods),
    savedMs: savedMsOf(status),
    isMemoryRetry: memory.isRetry,
  });
  const { reason } = decision;
  const failures = failuresWithCheckpoint(withCheckpoint({ ...status, failures: decision.failures }, observed));
  const isRetryCancelled = memory.isRetry && decision.kind === 'fail';
  const memoryRetries = isRetryCancelled ? undefined : memory.retries;
  const base = { ...status, failures, ...(memoryRetries && { memoryRetries }), workers: countWorkers(observed, job) };
  const message = `attempt ${attempt}: ${decision.message}`;
  if (decision.kind === 'fail') return fail({ ...observed, status: base }, reason, message);
  const delayMs = backoffMs(job, failures);
  const restarts = decision.counted ? { counted: counted + 1 } : { counted, uncounted: uncounted + 1 };
  const ended = { ...base, restarts: { ...status.restarts, ...restarts } };
  const plan = restart({ ...observed, status: ended }, job, reason, message, delayMs);
  const recovery = memoryRetries ? undefined : recoveryAfter(observed, job, termination);
  const when = delayMs === 0 ? '' : ` in ${Math.ceil(delayMs / 1000)} s`;
  const replaced = replacedIn(recovery, attempt + 1).length;
  const action = recovery ? `replacing ${replaced} of ${job.spec.workers.replicas} workers` : 'restarting all workers';
  const events = [warning('Restarting', `${message}; ${action}${when}`)];
  return { ...plan, status: { ...plan.status, ...(recovery && { recovery }) }, events };
}

/** The time of the last checkpoint that outlives the pods, or 0. */
function savedMsOf(status: TrainingJobStatus): number {
  return status.checkpoint && isTrue(status, 'CheckpointsPersistent') ? Date.parse(status.checkpoint.time) : 0;
}

/**
 * Turns a service outage or refused credentials into an ordinary failure, which counts toward the restart limit. Used
 * for a job that has never completed a step, because the cause may then be a misconfiguration. If a worker lost its
 * peers while the job waited for a service such as DNS, that service's error is added to the message.
 */
function asCountedFailure(cause: Termination, { waiting }: TrainingJobStatus): Termination {
  if (cause.reason === serviceUnavailable || cause.reason === credentialsRefused)
    return { ...cause, reason: capitalised(cause.class) };
  const hasWaitedInVain = cause.class === 'peerLost' && isSharedService(waiting?.for);
  return hasWaitedInVain ? { ...cause, message: `${cause.message}; ${waiting?.message}` } : cause;
}

export function waitForNextAttempt(status: TrainingJobStatus, leftMs: number): Wait {
  const message = conditionOf(status, 'Restarting')?.message ?? 'the job is about to start';
  const failure = status.failures?.find(({ attempt }) => attempt === status.attempt);
  if (failure?.reason === credentialsRefused) return { for: 'Credentials', message };
  return failure?.class === 'dataUnavailable' && failure.reason === serviceUnavailable
    ? { for: 'DataSource', message }
    : { for: 'NextAttempt', message, leftMs };
}

/**
 * Workers notice a dead node long before Kubernetes does, so a node loss is first recorded as a worker's failure. Once
 * Kubernetes reports the loss, this function reclassifies that failure as an eviction, and stops counting its restart.
 * The same holds for a worker that was killed before its node reported pressure.
 */
export function withLostNodesExcused({ status, pods, nodes, nowMs }: Observed, job: Job): TrainingJobStatus {
  const { failures = [], restarts, conditions = [] } = status;
  const lossBehind = (failure: Failure) => {
    const { class: kind, node, attempt, time } = failure;
    // A shortage that recurs before the next checkpoint may be the job's own fault, so only the first is excused.
    const pressure = pressureOfNode(nodes, failure, Date.parse(time));
    if (pressure !== undefined && !hasShortageSince(failures, savedMsOf(status))) return pressure;
    // Also accept a node loss from shortly before the failure was recorded, even if the node is back by now.
    const sinceMs = Date.parse(time) - nodeLossDetectionMs / 2;
    if (kind === 'unresponsive' || kind === 'terminated') return lossOfNode(nodes, node, sinceMs);
    // A `peerLost` failure names the node of the reporting worker, not the lost node. So check the nodes of all pods.
    const peers = kind === 'peerLost' ? pods.filter((pod) => attemptOf(pod) === attempt) : [];
    return peers.map(({ spec }) => lossOfNode(nodes, spec.nodeName, sinceMs)).find(Boolean);
  };
  const failure = failures.find((each) => nowMs - Date.parse(each.time) < 5 * nodeLossDetectionMs && lossBehind(each));
  if (failure === undefined || restarts === undefined || restarts.counted <= (restarts.recovered ?? 0)) return status;
  if (job.spec.failurePolicy.rules?.some((rule) => matches(rule, failure))) return status;
  const loss = lossBehind(failure)!;
  const cause = { reason: 'Evicted', message: `attempt ${failure.attempt}: ${loss.message}` };
  return {
    ...status,
    failures: failures.map((each) => (each === failure ? { ...each, class: 'evicted', ...loss } : each)),
    restarts: { ...restarts, counted: restarts.counted - 1, uncounted: (restarts.uncounted ?? 0) + 1 },
    conditions: conditions.map((each) => (each.reason === capitalised(failure.class) ? { ...each, ...cause } : each)),
  };
}

/** Marks the job as failed, and cancels a pending restart. */
export function fail(observed: Observed, reason: ConditionReason, message: string): Plan {
  const { status, nowMs } = observed;
  const { nextTime: _, ...restarts } = { counted: 0, ...status.restarts };
  const next = completeStatus(observed, { ...status, restarts, completionTime: timestamp(nowMs) }, [
    { type: 'Running', status: false, reason: 'Failed', message },
    { type: 'Restarting', status: false, reason: 'Failed', message },
    { type: 'Failed', status: true, reason, message },
  ]);
  return { actions: [], status: next, events: [warning('Failed', message)], wait: 'Nothing' };
}

/** Ends an attempt that could not get all its pods, and schedules a retry. Not counted as a failure. */
export function releaseNodes(
  observed: Observed,
  job: Job,
  why: string,
  reason: 'PartiallyScheduled' | 'PodsRefused' = 'PartiallyScheduled',
): Plan {
  const delayMs = rescheduleDelayMs(job, observed.status.attempt ?? 0);
  const nextTime = new Date(observed.nowMs + delayMs).toISOString();
  const message = `${why}; all pods are deleted, and the next attempt starts after ${nextTime}`;
  return restartUncounted(observed, job, reason, message, delayMs);
}

/**
 * Ends an attempt so that other waiting jobs can use its nodes. Giving up nodes is a normal part of queueing, so it is
 * not counted in `status.restarts`.
 */
export function yieldToOthers(observed: Observed, job: Job, cause: string): Plan {
  const { status, nowMs } = observed;
  const scheduling = { ...status.scheduling, yields: (status.scheduling?.yields ?? 0) + 1 };
  const delayMs = yieldBackoffMs(job, scheduling);
  const message = `released all pods for other waiting jobs until ${new Date(nowMs + delayMs).toISOString()}; ${cause}`;
  return restart({ ...observed, status: { ...status, scheduling } }, job, 'Yielded', message, delayMs);
}

/** Lets the job use nodes that it was avoiding. A pod's node affinity is immutable, so the pods are recreated. */
export function allowAvoidedNodes(observed: Observed, job: Job, names: readonly string[]): Plan {
  const message = `the workers are unschedulable without ${names.join(', ')}; the next attempt may use these nodes despite recent failures`;
  const plan = restartUncounted(observed, job, avoidedNodesNeeded, message);
  const recovery = observed.status.recovery && keepRunningPods(observed, job);
  return recovery ? { ...plan, status: { ...plan.status, recovery } } : plan;
}

/** Gives up replacing individual workers, and restarts all workers instead. Not counted as another failure. */
export function abandonRecovery(observed: Observed, job: Job, why: string): Plan {
  const message = `attempt ${observed.status.attempt}: the workers cannot rejoin: ${why}; restarting all workers`;
  return restartUncounted(observed, job, 'RecoveryFailed', message);
}

/** Like {@link restart}, but adds to `status.restarts.uncounted`. Such restarts do not count toward `maxRestarts`. */
export function restartUncounted(
  observed: Observed,
  job: Job,
  reason: ConditionReason,
  message: string,
  delayMs = 0,
): Plan {
  const { status } = observed;
  const restarts = { counted: 0, ...status.restarts, uncounted: (status.restarts?.uncounted ?? 0) + 1 };
  return restart({ ...observed, status: { ...status, restarts } }, job, reason, message, delayMs);
}

/** Ends the attempt, and schedules the next one after `delayMs`. The restart counts stay as they are. */
export function restart(observed: Observed, job: Job, reason: ConditionReason, message: string, delayMs = 0): Plan {
  const { status, nowMs } = observed;
  const restarts = { counted: 0, ...status.restarts, nextTime: new Date(nowMs + delayMs).toISOString() };
  const next = completeStatus(observed, { ...status, restarts, workers: countWorkers(observed, job) }, [
    { type: 'Running', status: false, reason, message },
    { type: 'Restarting', status: true, reason, message },
  ]);
  const wait = waitForNextAttempt(next, delayMs);
  return { actions: [], status: next, events: [normal('Restarting', message)], wait };
}

export function succeed(observed: Observed, job: Job): Plan {
  const { status, report, nowMs } = observed;
  const size = job.spec.workers.replicas;
  const workers = size === 1 ? 'the worker' : `all ${size} workers`;
  const { step, totalSteps, stoppedEarly } = report?.progress ?? {};
  const { epochs } = job.spec.training;
  // Prefer the report of these workers to the spec, which may have changed since the workers started.
  const isOfTheseWorkers = report !== undefined && report.attempt >= groupAttemptOf(status);
  const steps = isOfTheseWorkers ? totalSteps : job.spec.training.steps;
  const length = epochs === undefined ? `${steps} steps` : `${epochs} ${epochs === 1 ? 'epoch' : 'epochs'}`;
  const message =
    stoppedEarly === undefined
      ? `${workers} finished ${length}`
      : `${workers} stopped early, after ${step} of ${steps ?? totalSteps} steps: ${stoppedEarly}`;
  const { nextTime: _, ...restarts } = { counted: 0, ...status.restarts };
  // Set the counts without reading the pods, which may be gone if the job was being stopped.
  const counts = { desired: size, created: size, ready: 0, succeeded: size, failed: 0, summary: `0/${size}` };
  const done = { ...status, restarts, workers: counts, completionTime: timestamp(nowMs) };
  const next = completeStatus(observed, done, [
    { type: 'Running', status: false, reason: 'Succeeded', message },
    { type: 'Restarting', status: false, reason: 'Succeeded', message },
    { type: 'Suspended', status: false, reason: 'Succeeded', message },
    { type: 'Succeeded', status: true, reason: 'AllWorkersSucceeded', message },
  ]);
  return { actions: [], status: next, events: [normal('Succeeded', message)], wait: 'Nothing' };
}
