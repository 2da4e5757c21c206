import { failurePolicy } from '@hayate/crds/failure-policy.ts';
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
  accepted,
  conditionOf,
  hasGivenUp,
  isBetweenAttempts,
  isFinished,
  isTrue,
  normal,
  warning,
  withConditions,
} from '../conditions.ts';
import { type Action, type Patch, type Plan, withRequeue } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import { nodesWithRecurringFaults } from '../failure/avoided-nodes.ts';
import type { Observed } from '../observe.ts';
import { isActive } from '../placement/membership.ts';
import { isAwaited, removePods, type WithFailurePolicy } from '../removal.ts';
import { restartUncounted } from '../status/end-attempt.ts';
import { completeStatus, countWorkers, isMember } from '../status/status.ts';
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

/** Kueue assigns jobs without a queue to the LocalQueue of this name, if their namespace has one. */
const defaultQueue = 'default';
/** A queued job is reconciled this often while it avoids nodes, because their failures expire without an event. */
const avoidanceRecheckMs = 60_000;
/** How long the Workload of a job that cannot start stays on hold, unless `limits.startupSeconds` is shorter. */
const backoffMs = 60_000;
/** A running Kueue evaluates a new Workload within this time. */
const evaluationMs = 10_000;

/** What the planner knows about a job that Kueue manages. */
interface Queueing {
  observed: Observed;
  job: Job;
  kueue: KueueCaches;
  image: string;
  /** The LocalQueue that the job asks for. */
  requested: string;
  /** The LocalQueue that the Workload must be in. This stays the old queue while the job may not change its queue. */
  queue: string;
  workload: Workload | undefined;
  policy: Policy | Problem;
  /** Nodes that the next admission must not include. */
  avoided: string[];
  /** Why the Workload must change before the job can run. */
  outdated: string | undefined;
  hasPods: boolean;
}

/**
 * Lets a job run only while Kueue admits its Workload, and keeps that Workload up to date. `plan` is what the job would
 * do without a queue. See docs/design/operator-and-recovery.md.
 */
export function obeyKueue(observed: Observed, job: Job, plan: Plan, kueue: KueueCaches, image: string): Plan {
  const { status, nowMs } = observed;
  const workload = kueue.workloads.store.get(`${job.namespace}/${workloadName(job)}`);
  if (isFinished(plan.status)) return withActions(plan, finishWorkload(observed, job, workload));
  const hasPods = observed.pods.some((pod) => isAwaited(observed, job, pod, false));
  const requested = requestedQueueOf(observed, job, kueue, workload, hasPods);
  if (requested === undefined) return withoutQueue(observed, plan, workload);

  const keepsQueue = workload !== undefined && !mayChangeQueue(observed, job, kueue, workload, requested);
  const queue = keepsQueue ? workload.spec.queueName : requested;
  const avoided = nodesWithRecurringFaults(status, nowMs);
  const outdated = workload && outdatedBecause(workload, job, queue);
  const policy = policyOf(job, kueue);
  const queueing = { observed, job, kueue, image, requested, queue, workload, policy, avoided, outdated, hasPods };
  const unavailable = apiProblem(queueing);
  if (job.spec.suspend) {
    const suspended = withAdmitted(observed, plan, false, { reason: 'Suspended', message: 'spec.suspend is true' });
    return unavailable ? suspended : withActions(suspended, workloadActions(queueing));
  }
  if (unavailable) return hasPods ? withoutNewPods(observed, plan, unavailable) : wait(queueing, unavailable);
  const problem = admissionProblem(queueing);
  if (problem === undefined) return run(queueing, workload!, plan);
  const allowingAvoidedNodes = workload && afterFailedReplacement(observed, job, workload);
  return allowingAvoidedNodes ?? withActions(wait(queueing, problem), workloadActions(queueing));
}

/**
 * Frees the quota of a finished job once its pods have freed their GPUs. The job's outcome must be stored first.
 * Otherwise an operator crash would leave an unfinished job with a finished Workload.
 */
function finishWorkload(observed: Observed, job: WithFailurePolicy, workload: Workload | undefined): Action[] {
  const { status, pods, nowMs } = observed;
  if (workload === undefined || !isFinished(status)) return [];
  const holdsGpus = pods.some((pod) => !hasEnded(pod) && isAwaited(observed, job, pod, false));
  return holdsGpus ? [] : patchStatus(workload, finish(workload, status, nowMs));
}

/**
 * Stops the workers when Kueue asks, and frees the quota, for a job that the operator otherwise ignores: one whose spec
 * is invalid, or whose deletion a finalizer delays.
 * @param cause why the job cannot run
 */
export function obeyKueueWhileIgnored(observed: Observed, plan: Plan, kueue: KueueCaches, cause: string): Plan {
  const { identity, status, pods, nowMs } = observed;
  if (conditionOf(status, 'Admitted') === undefined || kueue.workloads.availability !== 'served') return plan;
  const workload = kueue.workloads.store.get(`${identity.namespace}/${workloadName(identity)}`);
  const active = pods.filter(isActive);
  const isAdmitted = workload && trueCondition(workload, 'Admitted') && !trueCondition(workload, 'Evicted');
  if (isAdmitted && workload.spec.active !== false && active.length > 0 && !isFinished(status)) return plan;

  const job = observed.job ?? { spec: { failurePolicy: failurePolicy.parse(undefined) } };
  // Keep the pods that have ended by themselves, so that a later reconcile can still read their exit codes.
  const stopping = pods.filter((pod) => isActive(pod) || pod.metadata.deletionTimestamp !== undefined);
  const { overdue: _, ...removal } = removePods(observed, job, stopping);
  if (isFinished(status)) return withActions({ ...plan, ...removal }, finishWorkload(observed, job, workload));
  const mayRelease = workload !== undefined && !stopping.some((pod) => isAwaited(observed, job, pod, false));
  const hold = mayRelease ? patchStatus(workload, release(workload, cause, nowMs)) : [];
  const problem = { reason: 'Queued', message: `Workload ${workloadName(identity)} is on hold: ${cause}` } as const;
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
  // The job's own label takes precedence over the administrator's default.
  const isFromDefaults = queueName === observed.status.defaults?.queueName;
  const named = isFromDefaults ? (label ?? queueName) : (queueName ?? label);
  if (named !== undefined) return named;

  // A job leaves Kueue only through a suspension, not because a label is removed or Kueue cannot be read.
  const admitted = conditionOf(observed.status, 'Admitted');
  const staysInKueue = admitted !== undefined && admitted.reason !== 'Suspended' && !job.spec.suspend;
  const currentQueue = workload?.spec.queueName;
  if (currentQueue !== undefined && (hasPods || staysInKueue || currentQueue === defaultQueue)) return currentQueue;
  const isKueueReadable = [kueue.workloads, kueue.localQueues].every(({ availability }) => availability === 'served');
  if (staysInKueue && !isKueueReadable) return defaultQueue;

  // A job that started before the default queue was created keeps its pods.
  if (hasPods && admitted === undefined) return undefined;
  return queueExists(kueue, job, defaultQueue) ? defaultQueue : undefined;
}

function queueExists({ localQueues }: KueueCaches, job: Job, name: string): boolean {
  return localQueues.store.get(`${job.namespace}/${name}`) !== undefined;
}

/** A started job changes its queue only through a suspension. A waiting job may move to any queue that exists. */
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

/** Removes what remains of a job's former queue. */
function withoutQueue(observed: Observed, plan: Plan, workload: Workload | undefined): Plan {
  if (conditionOf(plan.status, 'Admitted') === undefined) return plan;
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

/** Why the job may not have pods. */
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

/** The time that Kueue has left to evaluate the Workload before the status warns. Zero once it is evaluated. */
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

/** A remark on a change to the job's queue or labels that has not reached the Workload, or an empty string. */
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
  // The Workload comes last, so that an outage of Kueue's webhook does not hold up the pods.
  return withActions(admitted, [
    ...ungate(observed.pods, workload),
    ...nextWrite(queueing, workload, plan, statusPatch),
  ]);
}

/**
 * Chooses the single write to an admitted Workload in this reconcile. A second write would conflict with the first.
 * Each write triggers the next reconcile, so the order only decides what Kueue learns first.
 * @param placementPatch asks for other nodes, or gives back the admission
 */
function nextWrite(queueing: Queueing, workload: Workload, plan: Plan, placementPatch: object | undefined): Action[] {
  const { observed, job } = queueing;
  // The priority comes first: it decides whether Kueue preempts the job, and where Kueue requeues it.
  const policyChange = updatePolicy(queueing);
  if (policyChange !== undefined) return policyChange;
  // Readiness comes next, because Kueue's timeout runs until Kueue learns that the pods are ready.
  const readinessPatch = podsReady(workload, arePodsRunning(observed, job, plan), observed.nowMs);
  if (readinessPatch !== undefined) return patchStatus(workload, readinessPatch);
  if (placementPatch !== undefined) return patchStatus(workload, placementPatch);
  // Surplus quota comes last, because only other jobs wait for it.
  return patchStatus(workload, reclaimSurplus(observed, job, workload));
}

/**
 * Whether to tell Kueue that the pods are ready: true once each pod runs a container. Waiting until the job trains
 * could exceed Kueue's timeout, which progress does not extend as it extends `limits.startupSeconds`.
 */
function arePodsRunning({ pods }: Observed, job: Job, { status }: Plan): boolean {
  if (isTrue(status, 'Running')) return true;
  if (isBetweenAttempts(status)) return false;
  const size = job.spec.workers.replicas;
  const hasStarted = ({ status: { initContainerStatuses = [], containerStatuses = [] } = {} }: Pod) =>
    [...initContainerStatuses, ...containerStatuses].some(({ state }) => state?.running);
  return pods.filter((pod) => isMember(pod, status, size) && hasStarted(pod)).length === size;
}

/** Ends the attempt and then deletes its pods, with their full grace period for a checkpoint. */
function wait(queueing: Queueing, problem: Problem): Plan {
  const { observed, job, avoided } = queueing;
  const { status, pods, nowMs } = observed;
  const inQueue = { events: [], wait: { for: 'Queue', message: problem.message } } satisfies Partial<Plan>;
  if (!isBetweenAttempts(status)) {
    const ended = restartUncounted(observed, job, problem.reason, problem.message, timestamp(nowMs));
    return withAdmitted(observed, { ...ended, ...inQueue }, false, problem);
  }
  const { overdue, ...removal } = removePods(observed, job, pods);
  // As for a suspended job, the time in the queue does not count toward activeDeadlineSeconds.
  const { startTime: _, ...kept } = status;
  const returnsAdmission = hasGivenUp(status);
  const waiting = {
    ...kept,
    ...(status.attempt && { restarts: { counted: 0, nextTime: timestamp(nowMs), ...status.restarts } }),
    workers: countWorkers(observed, job),
    ...(returnsAdmission && { scheduling: { returnedAdmissions: (status.scheduling?.returnedAdmissions ?? 0) + 1 } }),
  };
  const next = completeStatus(observed, waiting, [
    accepted,
    // Change the reason to Queued. Otherwise `hasGivenUp` would stay true, and the next admission be given back too.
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

/** How much longer a Workload that could not start stays on hold, counted from the release of its quota. */
function backoffLeftMs({ observed, job, workload }: Queueing): number {
  if (workload === undefined || trueCondition(workload, 'Evicted')?.reason !== cannotStart) return 0;
  const durationMs = Math.min(backoffMs, job.spec.limits.startupSeconds * 1000);
  if (hasQuota(workload)) return durationMs;
  const releasedMs = Date.parse(workloadCondition(workload, 'QuotaReserved')?.lastTransitionTime ?? '');
  return isOnHold(workload) ? observed.timeLeft('queue backoff', durationMs, releasedMs) : 0;
}

/** Why the Workload must be on hold, if at all. A worker's failure causes no hold, or other jobs could overtake it. */
function holdReasonOf(queueing: Queueing): string | undefined {
  if (queueing.job.spec.suspend) return 'spec.suspend of the TrainingJob is true';
  const isBackingOff = backoffLeftMs(queueing) > 0;
  if (queueing.outdated !== undefined) return queueing.outdated;
  return isBackingOff ? 'the job could not start, and lets other jobs pass for a while' : undefined;
}

/** While the operator cannot see the Workload, admitted workers keep running, but no new pod is created. */
function withoutNewPods(observed: Observed, plan: Plan, problem: Problem): Plan {
  const actions = plan.actions.filter(({ kind }) => kind !== 'createPod');
  const blocked = actions.length < plan.actions.length ? [{ type: 'Running', status: false, ...problem } as const] : [];
  const status = completeStatus(observed, plan.status, blocked);
  const wait = blocked.length > 0 ? ({ for: 'Queue', message: problem.message } as const) : plan.wait;
  return withAdmitted(observed, { ...plan, actions, status, wait }, true, problem);
}

/** The states of a Workload between losing its admission and queueing. See docs/design/operator-and-recovery.md. */
type WorkloadState = 'Deleting' | 'Stopping' | 'Missing' | 'Finished' | 'Releasing' | 'Waiting';

function workloadStateOf({ observed, workload, hasPods }: Queueing): WorkloadState {
  if (workload?.metadata.deletionTimestamp) return 'Deleting';
  if (hasPods || !isBetweenAttempts(observed.status)) return 'Stopping';
  if (workload === undefined) return 'Missing';
  if (trueCondition(workload, 'Finished')) return 'Finished';
  return hasQuota(workload) ? 'Releasing' : 'Waiting';
}

/** The next write to the Workload of a job that may not run. Each one triggers another reconcile. */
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
  const { job, queue, avoided, image, policy } = queueing;
  if (job.spec.suspend || creationProblem(queueing) !== undefined) return [];
  const desired = desiredWorkload(job, queue, avoided, image);
  return [{ kind: 'createWorkload', workload: { ...desired, spec: { ...desired.spec, ...policy } } }];
}

/**
 * Gives back the quota, and then at once updates the pod sets, which can change only without quota. If Kueue admits the
 * Workload again in between, that update fails, and the job runs with the old pod sets.
 */
function releaseQuota(queueing: Queueing, workload: Workload, hold: string | undefined): Action[] {
  const followUp = hold === undefined ? specPatch(queueing, workload) : undefined;
  return patchStatus(workload, release(workload, hold, queueing.observed.nowMs), followUp);
}

/** Sets a hold before the spec changes, and lifts it afterwards, so that Kueue never admits an outdated Workload. */
function updateInQueue(queueing: Queueing, workload: Workload, hold: string | undefined): Action[] {
  const holdChange = patchStatus(workload, release(workload, hold, queueing.observed.nowMs));
  if (hold !== undefined && holdChange.length > 0) return holdChange;
  const change = specPatch(queueing, workload);
  if (change !== undefined) return [patch(workload, change)];
  return updatePolicy(queueing) ?? holdChange;
}

/** The patch that gives the Workload the job's current queue and pod sets. Undefined if it already has them. */
function specPatch({ job, queue, avoided, image, outdated }: Queueing, workload: Workload): Patch | undefined {
  if (outdated === undefined && avoidedNodesOf(workload).join() === avoided.join()) return undefined;
  const { metadata, spec } = desiredWorkload(job, queue, avoided, image);
  return { metadata: { annotations: metadata.annotations }, spec };
}

function updatePolicy({ workload, policy }: Queueing): Action[] | undefined {
  const spec = workload && !('reason' in policy) ? policyPatch(workload, policy) : undefined;
  return spec && [patch(workload!, { spec })];
}

/** Sets the job's condition Admitted, with an event if its reason has changed. */
function withAdmitted(observed: Observed, plan: Plan, isAdmitted: boolean, { reason, message }: Problem): Plan {
  const status = withConditions(plan.status, observed.identity.generation, observed.nowMs, [
    { type: 'Admitted', status: isAdmitted, reason, message },
  ]);
  const isNew = conditionOf(observed.status, 'Admitted')?.reason !== reason && !isTrue(status, 'Suspended');
  const event = (reason === 'Admitted' || reason === 'Queued' ? normal : warning)(reason, message);
  return { ...plan, status, events: isNew ? [event, ...plan.events] : plan.events };
}

function withActions(plan: Plan, actions: Action[]): Plan {
  return { ...plan, actions: [...plan.actions, ...actions] };
}

function patch({ metadata: { name, resourceVersion } }: Workload, body: Patch) {
  return { kind: 'patchWorkload', name, patch: { ...body, metadata: { ...body.metadata, resourceVersion } } } as const;
}

/** Patches the Workload's status. `next` is another patch, which is sent directly afterwards. */
function patchStatus(workload: Workload, status: object | undefined, next?: Patch): Action[] {
  return status === undefined ? [] : [{ ...patch(workload, { status }), subresource: 'status', next }];
}

function deletion({ metadata: { name, uid = '' } }: Workload): Action {
  return { kind: 'deleteWorkload', name, uid };
}
