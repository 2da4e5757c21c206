import { timestamp } from '@hayate/crds/object-meta.ts';
import { hasEnded, type Pod } from '../../kube/core.ts';
import {
  hasQuota,
  isOnHold,
  type KueueCaches,
  kueueGroup,
  kueueResources,
  trueCondition,
  type Workload,
  type WorkloadCondition,
  workloadCondition,
} from '../../kube/kueue.ts';
import {
  conditionOf,
  endedForLackOfPods,
  isBetweenAttempts,
  isFinished,
  isTrue,
  normal,
  usesKueue,
  warning,
  withConditions,
} from '../conditions.ts';
import { type Action, type Patch, type Plan, type PlanSettings, withActions, withRequeue } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import { nodesWithRecurringFaults } from '../failure/avoided-nodes.ts';
import type { Observed } from '../observe.ts';
import { isActive } from '../placement/membership.ts';
import { isAwaited, isTerminating, removePods } from '../removal.ts';
import { restartUncounted } from '../status/end-attempt.ts';
import { completeStatus, countWorkers, isMember } from '../status/status.ts';
import { skewProblem } from '../worker-image.ts';
import { afterFailedReplacement, onUsableNodes } from './nodes.ts';
import { reclaimSurplus } from './partial-admission.ts';
import { flavorsOf, ungate, withAdmission } from './pods.ts';
import {
  avoidedNodesOf,
  desiredWorkload,
  kueueLabel,
  outdatedBecause,
  type Policy,
  type Problem,
  policyOf,
  policyPatch,
  workloadName,
} from './workload.ts';
import { cannotStart, evict, finish, podsReady, release } from './workload-status.ts';

/** If a namespace has a LocalQueue of this name, Kueue uses it for jobs that name no queue. */
const defaultQueue = 'default';
/**
 * How often a queued job is reconciled while it avoids faulty nodes. The job may use a node again once the node's
 * faults are old enough. No event signals that moment, so the operator must poll.
 */
const avoidanceRecheckMs = 60_000;
/**
 * If an admitted job cannot start, its Workload is kept out of the queue for this long, so that other jobs can pass. If
 * `limits.startupSeconds` is shorter, that limit is used instead.
 */
const backoffMs = 60_000;
/** If Kueue is running, it evaluates a new Workload within this time. */
const evaluationMs = 10_000;

interface Queueing {
  observed: Observed;
  job: Job;
  kueue: KueueCaches;
  image: string;
  requested: string;
  /** The LocalQueue for the Workload. It differs from `requested` while the job is not allowed to change queues. */
  queue: string;
  workload: Workload | undefined;
  policy: Policy | Problem;
  /** Nodes that the next admission must not include. */
  avoided: string[];
  /** Why the Workload must change before the job can run. */
  outdated: string | undefined;
  hasPods: boolean;
  /** Why the job could not use an admission until the user acts. */
  halt: Problem | undefined;
}

/**
 * Lets a job run only while Kueue admits its Workload, and keeps that Workload up to date. `plan` is what the job would
 * do without a queue. See docs/design/kueue-and-elastic-jobs.md.
 */
export function obeyKueue(observed: Observed, job: Job, plan: Plan, kueue: KueueCaches, settings: PlanSettings): Plan {
  const { status, nowMs } = observed;
  const workload = kueue.workloads.store.get(`${job.namespace}/${workloadName(job)}`);
  if (isFinished(plan.status)) return withActions(plan, finishWorkload(observed, workload));
  const hasPods = observed.pods.some((pod) => isAwaited(observed, pod, false));
  const requested = requestedQueueOf(observed, job, kueue, workload, hasPods);
  if (requested === undefined) return withoutQueue(observed, plan, workload);

  const keepsQueue = workload !== undefined && !mayChangeQueue(observed, job, kueue, workload, requested);
  const queue = keepsQueue ? workload.spec.queueName : requested;
  const avoided = nodesWithRecurringFaults(status, nowMs);
  const outdated = workload && outdatedBecause(workload, job, queue);
  const policy = policyOf(job, kueue);
  const image = settings.workerImage;
  const halt = haltOf(observed, job, settings);
  const queueing = {
    observed,
    job,
    kueue,
    image,
    requested,
    queue,
    workload,
    policy,
    avoided,
    outdated,
    hasPods,
    halt,
  };
  const unavailable = apiProblem(queueing);
  if (halt !== undefined) {
    const halted = withAdmitted(observed, plan, false, halt);
    return unavailable ? halted : withActions(halted, workloadActions(queueing));
  }
  if (unavailable) return hasPods ? withoutNewPods(observed, plan, unavailable) : wait(queueing, unavailable);
  const problem = admissionProblem(queueing);
  if (problem === undefined) return run(queueing, workload!, plan);
  const allowingAvoidedNodes = workload && afterFailedReplacement(observed, job, workload);
  return allowingAvoidedNodes ?? withActions(wait(queueing, problem), workloadActions(queueing));
}

function haltOf({ status }: Observed, job: Job, settings: PlanSettings): Problem | undefined {
  if (job.spec.suspend) return { reason: 'Suspended', message: 'spec.suspend is true' };
  const message = skewProblem(status, job, settings);
  return message === undefined ? undefined : { reason: 'VersionSkew', message };
}

/**
 * Releases the quota of a finished job once its pods have freed their GPUs. Does nothing until the job's outcome is
 * stored in its status. Otherwise an operator crash could leave an unfinished job with a finished Workload.
 */
function finishWorkload(observed: Observed, workload: Workload | undefined): Action[] {
  const { status, pods, nowMs } = observed;
  if (workload === undefined || !isFinished(status)) return [];
  const holdsGpus = pods.some((pod) => !hasEnded(pod) && isAwaited(observed, pod, false));
  return holdsGpus ? [] : patchStatus(workload, finish(workload, status, nowMs));
}

/**
 * The operator ignores a job if its spec is invalid, or if a finalizer delays its deletion. If Kueue evicts an ignored
 * job, this function still stops the workers. It releases the quota once the workers have stopped for any reason.
 * @param cause why the job cannot run
 */
export function obeyKueueWhileIgnored(observed: Observed, plan: Plan, kueue: KueueCaches, cause: string): Plan {
  const { identity, job, status, pods, nowMs } = observed;
  if (!usesKueue(status) || kueue.workloads.availability !== 'served') return plan;
  const workload = kueue.workloads.store.get(`${identity.namespace}/${workloadName(identity)}`);
  const active = pods.filter(isActive);
  const isAdmitted = workload && trueCondition(workload, 'Admitted') && !trueCondition(workload, 'Evicted');
  if (isAdmitted && workload.spec.active !== false && active.length > 0 && !isFinished(status)) return plan;

  const isSuspended = isTrue(status, 'Suspended');
  // Only a suspension deletes pods that have exited on their own, so that a later reconcile can read their exit codes.
  const stopping = isSuspended ? pods : pods.filter((pod) => isActive(pod) || isTerminating(pod));
  const { overdue: _, ...removal } = removePods(observed, job, stopping);
  if (isFinished(status)) return withActions({ ...plan, ...removal }, finishWorkload(observed, workload));
  const mayRelease = workload !== undefined && !stopping.some((pod) => isAwaited(observed, pod, false));
  const hold = mayRelease ? patchStatus(workload, release(workload, cause, nowMs)) : [];
  const message = `Workload ${workloadName(identity)} is on hold: ${cause}`;
  const problem = { reason: isSuspended ? 'Suspended' : 'Queued', message } as const;
  return withAdmitted(observed, withActions({ ...plan, ...removal }, hold), false, problem);
}

/** The LocalQueue that the job asks for. Undefined if it runs without Kueue. */
function requestedQueueOf(
  observed: Observed,
  job: Job,
  kueue: KueueCaches,
  workload: Workload | undefined,
  hasPods: boolean,
): string | undefined {
  const { queueName } = job.spec.scheduling ?? {};
  const label = kueueLabel(job, 'queue-name');
  // `queueName` normally takes precedence over the job's queue-name label. But if `queueName` is only the default that
  // the administrator configured, the label takes precedence.
  const isFromDefaults = queueName === observed.status.defaults?.queueName;
  const named = isFromDefaults ? (label ?? queueName) : (queueName ?? label);
  if (named !== undefined) return named;

  // A job leaves Kueue only if it is suspended. Removing its label or losing access to Kueue's API is not enough.
  const admitted = conditionOf(observed.status, 'Admitted');
  const staysInKueue = admitted !== undefined && admitted.reason !== 'Suspended' && !job.spec.suspend;
  const currentQueue = workload?.spec.queueName;
  if (currentQueue !== undefined && (hasPods || staysInKueue || currentQueue === defaultQueue)) return currentQueue;
  const isKueueReadable = [kueue.workloads, kueue.localQueues].every(({ availability }) => availability === 'served');
  if (staysInKueue && !isKueueReadable) return defaultQueue;

  // If the job started before the default queue was created, keep it out of Kueue. Queueing would delete its pods.
  if (hasPods && admitted === undefined) return undefined;
  return queueExists(kueue, job, defaultQueue) ? defaultQueue : undefined;
}

function queueExists({ localQueues }: KueueCaches, job: Job, name: string): boolean {
  return localQueues.store.get(`${job.namespace}/${name}`) !== undefined;
}

/** A job that has started must be suspended to change its queue. A waiting job may move to any existing queue. */
function mayChangeQueue(
  { status }: Observed,
  job: Job,
  kueue: KueueCaches,
  workload: Workload,
  requested: string,
): boolean {
  if (job.spec.suspend || isOnHold(workload)) return true;
  const isEvictedForHold = trueCondition(workload, 'Evicted')?.reason === 'Stopped';
  if (hasQuota(workload)) return isEvictedForHold;
  // A Workload may always leave a queue that does not exist, since it would never be admitted there.
  if (!queueExists(kueue, job, workload.spec.queueName)) return true;
  const hasStarted = isTrue(status, 'Restarting');
  return !hasStarted && queueExists(kueue, job, requested);
}

/** If the job has left Kueue, deletes its Workload and then removes its Admitted condition. */
function withoutQueue(observed: Observed, plan: Plan, workload: Workload | undefined): Plan {
  if (!usesKueue(plan.status)) return plan;
  const leaving = { for: 'Queue', message: 'the job is leaving its queue' } as const;
  if (workload !== undefined)
    return { actions: [deletion(workload)], status: observed.status, events: [], wait: leaving };
  const conditions = plan.status.conditions!.filter(({ type }) => type !== 'Admitted');
  const status = withConditions({ ...plan.status, conditions }, observed.identity.generation, observed.nowMs, []);
  return { ...plan, status };
}

function apiProblem({ kueue, queue, workload }: Queueing): Problem | undefined {
  const reason = 'GangSchedulerUnavailable';
  for (const [name, { plural }] of Object.entries(kueueResources)) {
    const { availability } = kueue[name as keyof KueueCaches];
    if (availability === 'served') continue;
    const problem =
      availability === 'missing'
        ? `the cluster does not serve ${plural} of ${kueueGroup}/v1beta2; install Kueue, or check that it is running`
        : `the operator may not list ${plural}; bind the ClusterRoles hayate-kueue and hayate-cluster-reader to it`;
    return { reason, message: `the queue ${queue} requires Kueue, but ${problem}` };
  }
  const flavor = workload && flavorsOf(workload).find((name) => kueue.flavors.store.get(`/${name}`) === undefined);
  return flavor === undefined ? undefined : { reason, message: `ResourceFlavor ${flavor} does not exist; create it` };
}

/** Returns why the job is not allowed to run, or undefined if Kueue has admitted it. */
function admissionProblem(queueing: Queueing): Problem | undefined {
  const { observed, job, workload, outdated, hasPods } = queueing;
  const name = `Workload ${workloadName(job)}`;
  if (workload === undefined || workload.metadata.deletionTimestamp || trueCondition(workload, 'Finished')) {
    if (!hasPods && isBetweenAttempts(observed.status))
      return creationProblem(queueing) ?? { reason: 'Queued', message: `creating ${name}` };
    return { reason: 'WorkloadDeleted', message: `${name} was deleted or finished; the job is queued again` };
  }
  const eviction = trueCondition(workload, 'Evicted');
  if (workload.spec.active === false) {
    const cause = trueCondition(workload, 'DeactivationTarget') ?? eviction;
    const why = cause === undefined ? '' : ` (${cause.reason}: ${cause.message})`;
    return { reason: 'Deactivated', message: `${name} is inactive${why}; to continue, set its spec.active to true` };
  }
  if (outdated !== undefined) return { reason: 'Queued', message: `${name} must be admitted again: ${outdated}` };
  if (hasQuota(workload) && eviction !== undefined) {
    const reason = eviction.reason === 'Preempted' ? 'Preempted' : 'Evicted';
    return { reason, message: `${name} was evicted (${describeEviction(eviction)})` };
  }
  if (trueCondition(workload, 'Admitted')) return undefined;
  const causes = [
    pendingCause(queueing, workload),
    ...(queueing.avoided.length > 0 ? [`it avoids ${queueing.avoided.join(', ')} after repeated faults`] : []),
    ...(eviction && eviction.reason !== 'Stopped' ? [`it was evicted (${describeEviction(eviction)})`] : []),
  ];
  const message = `${name} waits in the queue ${queueing.queue}: ${causes.join('; ')}${policyNote(queueing)}`;
  return { reason: 'Queued', message };
}

function describeEviction({ reason, message }: WorkloadCondition): string {
  const advice = "; not all pods were running within the timeout of Kueue's waitForPodsReady";
  return `${reason}: ${message}${reason === 'PodsReadyTimeout' ? advice : ''}`;
}

function creationProblem({ job, kueue, queue, policy }: Queueing): Problem | undefined {
  if ('reason' in policy) return policy;
  if (queueExists(kueue, job, queue)) return undefined;
  const message = `LocalQueue ${queue} does not exist in namespace ${job.namespace}; create it, or suspend the job and correct scheduling.queueName`;
  return { reason: 'QueueNotFound', message };
}

/** Returns how long to wait before warning that Kueue has not evaluated the Workload. Zero once it is evaluated. */
function evaluationLeftMs({ observed, workload }: Queueing): number {
  if (workload === undefined || workloadCondition(workload, 'QuotaReserved') !== undefined) return 0;
  return observed.timeLeft('evaluation', evaluationMs, Date.parse(workload.metadata.creationTimestamp ?? ''));
}

function pendingCause(queueing: Queueing, workload: Workload): string {
  const reservation = workloadCondition(workload, 'QuotaReserved');
  if (reservation === undefined) {
    const advice = '; if no other Workload is ahead of it, check that Kueue is running';
    return `Kueue has not evaluated it yet${evaluationLeftMs(queueing) > 0 ? '' : advice}`;
  }
  const checks = (workload.status?.admissionChecks ?? []).filter(({ state }) => state !== 'Ready');
  const causes = checks.map(({ name, state, message }) => `admission check ${name} is ${state}: ${message}`);
  return [reservation.message, ...(hasQuota(workload) ? causes : [])].join('; ');
}

/** If a change to the job's queue or labels has not reached the Workload, returns a note for the status message. */
function policyNote({ workload, policy, requested, queue }: Queueing): string {
  if (requested !== queue)
    return `; the change to the queue ${requested} has no effect yet: check that it exists, and suspend and resume the job`;
  if ('reason' in policy) return `; a label of the job has no effect: ${policy.message}`;
  const isDeferred =
    workload !== undefined &&
    trueCondition(workload, 'Admitted') !== undefined &&
    workload.spec.maximumExecutionTimeSeconds !== policy.maximumExecutionTimeSeconds;
  return isDeferred ? '; the changed time limit applies from the next admission' : '';
}

function run(queueing: Queueing, workload: Workload, planned: Plan): Plan {
  const { observed, job, kueue } = queueing;
  const { plan, statusPatch, note = '' } = onUsableNodes(observed, job, workload, planned);
  const message = `admitted by ClusterQueue ${workload.status?.admission?.clusterQueue}${note}${policyNote(queueing)}`;
  const actions = plan.actions.map(
    (action): Action =>
      action.kind === 'createPod' ? { ...action, pod: withAdmission(action.pod, workload, kueue) } : action,
  );
  const admitted = withAdmitted(observed, { ...plan, actions }, true, { reason: 'Admitted', message });
  // Write to the Workload last, so that an outage of Kueue's webhook does not delay the pods.
  return withActions(admitted, [
    ...ungate(observed.pods, workload),
    ...nextWrite(queueing, workload, plan, statusPatch),
  ]);
}

/**
 * Chooses the single write to an admitted Workload in this reconcile. A second write would conflict with the first.
 * Each write triggers the next reconcile, so the order only decides what Kueue learns first.
 * @param placementPatch a status patch that asks Kueue for other nodes, or that releases the job's quota
 */
function nextWrite(queueing: Queueing, workload: Workload, plan: Plan, placementPatch: object | undefined): Action[] {
  const { observed, job } = queueing;
  // Update the priority first. Kueue uses it to decide whether to preempt the job, and where to requeue the job.
  const policyChange = updatePolicy(queueing);
  if (policyChange !== undefined) return policyChange;
  // Readiness comes next, because Kueue evicts the job if it does not learn in time that the pods are ready.
  const readinessPatch = podsReady(workload, arePodsRunning(observed, job, plan), observed.nowMs);
  if (readinessPatch !== undefined) return patchStatus(workload, readinessPatch);
  if (placementPatch !== undefined) return patchStatus(workload, placementPatch);
  // Releasing unused quota comes last, because a delay affects only other jobs.
  return patchStatus(workload, reclaimSurplus(observed, job, workload));
}

/**
 * Whether to tell Kueue that the pods are ready. Kueue evicts a job that is not ready within a fixed timeout, even if a
 * long startup is still making progress. So the pods count as ready as soon as each pod runs a container, even if
 * training has not begun.
 */
function arePodsRunning({ pods }: Observed, job: Job, { status }: Plan): boolean {
  if (isTrue(status, 'Running')) return true;
  if (isBetweenAttempts(status)) return false;
  const size = job.spec.workers.replicas;
  const hasStarted = ({ status: { initContainerStatuses = [], containerStatuses = [] } = {} }: Pod) =>
    [...initContainerStatuses, ...containerStatuses].some(({ state }) => state?.running);
  return pods.filter((pod) => isMember(pod, status, size) && hasStarted(pod)).length === size;
}

/**
 * Makes the job wait in its queue. If an attempt is running, this function first ends the attempt. A later reconcile
 * then deletes the pods gracefully, so that the workers can save a checkpoint.
 */
function wait(queueing: Queueing, problem: Problem): Plan {
  const { observed, job, avoided } = queueing;
  const { status, pods, nowMs } = observed;
  const inQueue = { events: [], wait: { for: 'Queue', message: problem.message } } satisfies Partial<Plan>;
  if (!isBetweenAttempts(status)) {
    const ended = restartUncounted(observed, job, problem.reason, problem.message);
    return withAdmitted(observed, { ...ended, ...inQueue }, false, problem);
  }
  const { overdue, ...removal } = removePods(observed, job, pods);
  // Clear `startTime`, so that time in the queue does not count toward activeDeadlineSeconds.
  const { startTime: _, ...kept } = status;
  const returnsAdmission = endedForLackOfPods(status);
  const waiting = {
    ...kept,
    ...(status.attempt && { restarts: { counted: 0, nextTime: timestamp(nowMs), ...status.restarts } }),
    workers: countWorkers(observed, job),
    ...(returnsAdmission && { scheduling: { returnedAdmissions: (status.scheduling?.returnedAdmissions ?? 0) + 1 } }),
  };
  const next = completeStatus(observed, waiting, [
    // The job gives up its admission because it could not get all its pods. Reset the condition's reason to Queued.
    // Otherwise `endedForLackOfPods` would stay true, and the job would give up its next admission too.
    ...(returnsAdmission
      ? [{ type: 'Restarting', status: true, reason: 'Queued', message: problem.message } as const]
      : []),
    overdue ?? { type: 'Running', status: false, ...problem },
    { type: 'Suspended', status: false, reason: 'Resumed', message: 'spec.suspend is false' },
  ]);
  const recheck = avoided.length > 0 && { requeueAfterMs: avoidanceRecheckMs };
  const plan = withAdmitted(observed, { ...recheck, ...removal, ...inQueue, status: next }, false, problem);
  const delaysMs = [backoffLeftMs(queueing), evaluationLeftMs(queueing)].filter((ms) => ms > 0);
  return delaysMs.reduce(withRequeue, plan);
}

/** If the job could not start, returns how much longer its Workload is kept out of the queue. */
function backoffLeftMs({ observed, job, workload }: Queueing): number {
  if (workload === undefined || trueCondition(workload, 'Evicted')?.reason !== cannotStart) return 0;
  const durationMs = Math.min(backoffMs, job.spec.limits.startupSeconds * 1000);
  if (hasQuota(workload)) return durationMs;
  const releasedMs = Date.parse(workloadCondition(workload, 'QuotaReserved')?.lastTransitionTime ?? '');
  return isOnHold(workload) ? observed.timeLeft('queue backoff', durationMs, releasedMs) : 0;
}

/**
 * Returns why the Workload must be on hold (out of the queue), if at all. A job that restarts after a worker's failure
 * is not put on hold, because other jobs could then overtake it.
 */
function holdReasonOf(queueing: Queueing): string | undefined {
  if (queueing.job.spec.suspend) return 'spec.suspend of the TrainingJob is true';
  if (queueing.halt !== undefined) return queueing.halt.message;
  const isBackingOff = backoffLeftMs(queueing) > 0;
  if (queueing.outdated !== undefined) return queueing.outdated;
  return isBackingOff ? 'the job could not start, and lets other jobs pass for a while' : undefined;
}

/** Applies while Kueue's API is unavailable: admitted workers keep running, but no new pod is created. */
function withoutNewPods(observed: Observed, plan: Plan, problem: Problem): Plan {
  const actions = plan.actions.filter(({ kind }) => kind !== 'createPod');
  const blocked = actions.length < plan.actions.length ? [{ type: 'Running', status: false, ...problem } as const] : [];
  const status = completeStatus(observed, plan.status, blocked);
  const wait = blocked.length > 0 ? ({ for: 'Queue', message: problem.message } as const) : plan.wait;
  return withAdmitted(observed, { ...plan, actions, status, wait }, true, problem);
}

/** The states of a Workload that is returning to its queue. See docs/design/kueue-and-elastic-jobs.md. */
type WorkloadState = 'Deleting' | 'Stopping' | 'Missing' | 'Finished' | 'Releasing' | 'Waiting';

function workloadStateOf({ observed, workload, hasPods }: Queueing): WorkloadState {
  if (workload?.metadata.deletionTimestamp) return 'Deleting';
  if (hasPods || !isBetweenAttempts(observed.status)) return 'Stopping';
  if (workload === undefined) return 'Missing';
  if (trueCondition(workload, 'Finished')) return 'Finished';
  return hasQuota(workload) ? 'Releasing' : 'Waiting';
}

/** Returns the next write to the Workload while the job is not allowed to run. Each write triggers a reconcile. */
function workloadActions(queueing: Queueing): Action[] {
  const { observed, workload } = queueing;
  const hold = holdReasonOf(queueing);
  switch (workloadStateOf(queueing)) {
    case 'Deleting':
      return [];
    case 'Stopping':
      return workload && hold ? patchStatus(workload, evict(workload, 'Stopped', hold, observed.nowMs)) : [];
    case 'Missing':
      return creation(queueing);
    case 'Finished':
      return [deletion(workload!)];
    case 'Releasing':
      return releaseQuota(queueing, workload!, hold);
    case 'Waiting':
      return updateInQueue(queueing, workload!, hold);
  }
}

function creation(queueing: Queueing): Action[] {
  const { job, queue, avoided, image, policy, halt } = queueing;
  if (halt !== undefined || creationProblem(queueing) !== undefined) return [];
  const desired = desiredWorkload(job, queue, avoided, image);
  return [{ kind: 'createWorkload', workload: { ...desired, spec: { ...desired.spec, ...policy } } }];
}

/**
 * Releases the quota and then immediately updates the pod sets, which are immutable while the Workload has quota. If
 * Kueue admits the Workload again between the two writes, the update fails, and the job runs with the old pod sets.
 */
function releaseQuota(queueing: Queueing, workload: Workload, hold: string | undefined): Action[] {
  const followUp = hold === undefined ? specPatch(queueing, workload) : undefined;
  return patchStatus(workload, release(workload, hold, queueing.observed.nowMs), followUp);
}

/** Keeps the Workload on hold (out of the queue) while its spec changes, so that Kueue never admits the old spec. */
function updateInQueue(queueing: Queueing, workload: Workload, hold: string | undefined): Action[] {
  const holdChange = patchStatus(workload, release(workload, hold, queueing.observed.nowMs));
  if (hold !== undefined && holdChange.length > 0) return holdChange;
  const change = specPatch(queueing, workload);
  if (change !== undefined) return [patch(workload, change)];
  return updatePolicy(queueing) ?? holdChange;
}

/** Returns a patch with the job's current queue and pod sets, or undefined if the Workload is up to date. */
function specPatch({ job, queue, avoided, image, outdated }: Queueing, workload: Workload): Patch | undefined {
  if (outdated === undefined && avoidedNodesOf(workload).join() === avoided.join()) return undefined;
  const { metadata, spec } = desiredWorkload(job, queue, avoided, image);
  return { metadata: { annotations: metadata.annotations }, spec };
}

function updatePolicy({ workload, policy }: Queueing): Action[] | undefined {
  const spec = workload && !('reason' in policy) ? policyPatch(workload, policy) : undefined;
  return spec && [patch(workload!, { spec })];
}

function withAdmitted(observed: Observed, plan: Plan, isAdmitted: boolean, { reason, message }: Problem): Plan {
  const status = withConditions(plan.status, observed.identity.generation, observed.nowMs, [
    { type: 'Admitted', status: isAdmitted, reason, message },
  ]);
  const isNew = conditionOf(observed.status, 'Admitted')?.reason !== reason && !isTrue(status, 'Suspended');
  const event = (reason === 'Admitted' || reason === 'Queued' ? normal : warning)(reason, message);
  return { ...plan, status, events: isNew ? [event, ...plan.events] : plan.events };
}

function patch({ metadata: { name, resourceVersion } }: Workload, body: Patch) {
  return { kind: 'patchWorkload', name, patch: { ...body, metadata: { ...body.metadata, resourceVersion } } } as const;
}

function patchStatus(workload: Workload, status: object | undefined, next?: Patch): Action[] {
  return status === undefined ? [] : [{ ...patch(workload, { status }), subresource: 'status', next }];
}

function deletion({ metadata: { name, uid = '' } }: Workload): Action {
  return { kind: 'deleteWorkload', name, uid };
}
