import { hostnameLabel, type Pod } from '../../kube/core.ts';
import { assignedHostnames, trueCondition, type Workload } from '../../kube/kueue.ts';
import { conditionOf, endedForLackOfPods, isBetweenAttempts } from '../conditions.ts';
import { type Plan, withRequeue } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import { nodesToAvoid, nodesWithRecurringFaults } from '../failure/avoided-nodes.ts';
import { podTermination } from '../failure/diagnosis.ts';
import { schedulingFailureOf } from '../kubernetes-messages.ts';
import type { Observed } from '../observe.ts';
import { terminationMs } from '../other-jobs.ts';
import { isActive } from '../placement/membership.ts';
import { removePods } from '../removal.ts';
import { allowAvoidedNodes, endAttempt, releaseNodes } from '../status/end-attempt.ts';
import { hasOutgrown } from './partial-admission.ts';
import { cannotStart, evict, pendingRequest, replaceNode } from './workload-status.ts';

/*
 * Keeps an admitted job off the nodes that it cannot use. Kueue identifies a node by its hostname label. The job's
 * status uses the node's name, which may differ from the label. See docs/design/kueue-and-elastic-jobs.md.
 */

/**
 * How long Kueue may search for a replacement node. Kueue may pick an unusable node, so this time is long enough for
 * several tries.
 */
const searchMs = 20_000;
/** How long a pod may be unschedulable on its assigned node. This gives the node's previous pods time to exit. */
const pinnedWaitMs = 30_000;

/** The job's adjusted plan, a patch of its Workload's status, and a note for the message of the Admitted condition. */
interface Step {
  plan: Plan;
  statusPatch?: object | undefined;
  note?: string;
}

/** Whether the job can run where Kueue has admitted it. docs/design/kueue-and-elastic-jobs.md lists these states. */
type PlacementState =
  | { state: 'GivenUp' | 'Outgrown' | 'Unpinned' }
  | { state: 'Replacing'; replacement: Replacement }
  | { state: 'Moved'; pods: Pod[]; cleanup: UnhealthyNodes['cleanup'] }
  | { state: 'Pinned'; cleanup: UnhealthyNodes['cleanup'] };

interface UnhealthyNodes {
  /** The hostnames in the Workload's `status.unhealthyNodes` that still need a replacement. */
  unhealthy: string[];
  /** A patch that removes the stale hostnames from `status.unhealthyNodes`, if there are any. */
  cleanup: object | undefined;
}

interface Replacement {
  node: string;
  /** The Workload patch that asks Kueue for another node. Undefined if no request is needed now. */
  request: object | undefined;
  /** True if the operator, not Kueue, started the replacement. Only then does the operator enforce a timeout. */
  isOwnRequest: boolean;
}

/** Adjusts `plan` if the job cannot run on the nodes that Kueue assigned to it. */
export function onUsableNodes(observed: Observed, job: Job, workload: Workload, plan: Plan): Step {
  const placement = placementStateOf(observed, job, workload);
  const waiting = withoutNextAttempt(observed, plan);
  switch (placement.state) {
    case 'GivenUp':
      return { plan: waiting, statusPatch: returnAdmission(observed, workload) };
    case 'Outgrown':
      return { plan: waiting, statusPatch: evict(workload, 'Resized', 'the job asks for more pods', observed.nowMs) };
    case 'Unpinned':
      return { plan: giveUpIfUnschedulable(observed, job, plan) };
    case 'Replacing':
      return awaitReplacement(observed, job, workload, waiting, placement.replacement);
    case 'Moved': {
      const { actions } = removePods(observed, job, placement.pods);
      return { plan: { ...waiting, actions }, statusPatch: placement.cleanup };
    }
    case 'Pinned':
      return { plan: failIfUnschedulable(observed, job, plan), statusPatch: placement.cleanup };
  }
}

function placementStateOf(observed: Observed, job: Job, workload: Workload): PlacementState {
  const { status, pods, nowMs } = observed;
  if (endedForLackOfPods(status)) return { state: 'GivenUp' };
  if (hasOutgrown(observed, job, workload)) return { state: 'Outgrown' };
  const assigned = assignedHostnames(workload);
  if (assigned === undefined) return { state: 'Unpinned' };

  const toLeave = hostnamesToLeave(observed, job, assigned);
  const listed = (workload.status?.unhealthyNodes ?? []).map(({ name }) => name);
  const { unhealthy, cleanup } = withoutStaleEntries(observed, job, listed, { assigned, toLeave });

  // Kueue replaces one node at a time.
  const hostname = unhealthy[0] ?? toLeave[0];
  if (hostname !== undefined && isBetweenAttempts(status)) {
    const request = unhealthy.includes(hostname) ? cleanup : replaceNode(workload, hostname, nowMs);
    const isOwnRequest = listed.length > 0 && toLeave.includes(hostname);
    return { state: 'Replacing', replacement: { node: nodeNameOf(observed, hostname), request, isOwnRequest } };
  }

  const isOutsideAssignment = (pod: Pod) => pinnedHostname(pod) !== '' && !assigned.includes(pinnedHostname(pod));
  const moved = pods.filter((pod) => isActive(pod) && isOutsideAssignment(pod));
  if (moved.length > 0 && unhealthy.length === 0) return { state: 'Moved', pods: moved, cleanup };
  return { state: 'Pinned', cleanup };
}

/** Removes a node from `unhealthyNodes` if it is no longer assigned, or if the job no longer asks to leave it. */
function withoutStaleEntries(
  observed: Observed,
  job: Job,
  listed: readonly string[],
  { assigned, toLeave }: Record<'assigned' | 'toLeave', readonly string[]>,
): UnhealthyNodes {
  const avoidedNodes = nodesToAvoid(job, observed.status, observed.nowMs)?.names ?? [];
  // Both the operator and Kueue add nodes to `unhealthyNodes`. If a listed node is also among the job's avoided nodes,
  // assume that the operator added it.
  const isListedByJob = (hostname: string) => avoidedNodes.includes(nodeNameOf(observed, hostname));
  const isWithdrawn = (hostname: string) => isListedByJob(hostname) && !toLeave.includes(hostname);
  const unhealthy = listed.filter((hostname) => assigned.includes(hostname) && !isWithdrawn(hostname));
  // The operator must remove the stale entries that it added. Kueue cannot remove them, because server-side apply keeps
  // the entries of other field managers.
  const hasStaleEntries = unhealthy.length < listed.length;
  const cleanup = hasStaleEntries ? { unhealthyNodes: unhealthy.map((name) => ({ name })) } : undefined;
  return { unhealthy, cleanup };
}

/**
 * Returns the assigned nodes that the next attempt must not use. While an attempt is running, returns an empty list,
 * because running pods are not moved.
 */
function hostnamesToLeave(observed: Observed, job: Job, assigned: readonly string[]): string[] {
  const { status, nowMs } = observed;
  if (!isBetweenAttempts(status)) return [];
  const avoidance = nodesToAvoid(job, status, nowMs);
  const forbiddenNodes = avoidance?.required ? avoidance.names : nodesWithRecurringFaults(status, nowMs);
  return assigned.filter((hostname) => forbiddenNodes.includes(nodeNameOf(observed, hostname)));
}

/** Returns the name of the node with this hostname label. If no such node is known, returns `hostname`. */
function nodeNameOf({ nodes }: Observed, hostname: string): string {
  if (nodes?.get(`/${hostname}`)?.metadata.labels?.[hostnameLabel] === hostname) return hostname;
  return nodes?.list().find(({ metadata }) => metadata.labels?.[hostnameLabel] === hostname)?.metadata.name ?? hostname;
}

/**
 * Delays the next attempt until Kueue has replaced a node. If Kueue finds no replacement, the job normally uses the old
 * node again. But if the old node has recurring faults, the Workload is evicted instead.
 */
function awaitReplacement(
  observed: Observed,
  job: Job,
  workload: Workload,
  waiting: Plan,
  { node, request, isOwnRequest }: Replacement,
): Step {
  const { status, nowMs } = observed;
  const note = `; Kueue is replacing node ${node}`;
  const leftMs = isOwnRequest ? ownRequestLeftMs(observed, job, workload) : recheckAfterMs(job, workload);
  if (leftMs > 0) return { plan: withRequeue(waiting, leftMs), statusPatch: request, note };
  const hasRecurringFaults = nodesWithRecurringFaults(status, nowMs).includes(node);
  if (!hasRecurringFaults) return { plan: allowAvoidedNodes(observed, job, [node]) };
  return { plan: waiting, statusPatch: evict(workload, 'NodeFailures', `node ${node} was not replaced`, nowMs), note };
}

const answerTimeoutMs = (job: Job) => job.spec.limits.startupSeconds * 1000;

/** The time left to replace a node. Kueue gets `limits.startupSeconds` to answer and {@link searchMs} to search. */
function ownRequestLeftMs({ timeLeft }: Observed, job: Job, workload: Workload): number {
  const unanswered = pendingRequest(workload);
  // Start the search timer only after Kueue's first answer, so that an outage of Kueue does not use up the search time.
  if (unanswered === 'first') return timeLeft('answer', answerTimeoutMs(job));
  // Call `timeLeft` for the search timer even if the result is not used. A timer is reset whenever a reconcile does not
  // read it.
  const searchLeftMs = timeLeft('replacement', searchMs);
  return unanswered === 'further' ? timeLeft('answer', answerTimeoutMs(job)) : searchLeftMs;
}

/** The requeue delay during a node replacement that has no timeout, such as a replacement that Kueue started itself. */
function recheckAfterMs(job: Job, workload: Workload): number {
  return pendingRequest(workload) === undefined ? searchMs : answerTimeoutMs(job);
}

/** If Kueue evicted the job for lack of a replacement node, lets the job use the nodes that it was avoiding. */
export function afterFailedReplacement(observed: Observed, job: Job, workload: Workload): Plan | undefined {
  const { status, nowMs } = observed;
  if (trueCondition(workload, 'Evicted')?.reason !== 'NodeFailures' || !isBetweenAttempts(status)) return undefined;
  const { names = [], required } = nodesToAvoid(job, status, nowMs) ?? {};
  const recurring = nodesWithRecurringFaults(status, nowMs);
  const assigned = (assignedHostnames(workload) ?? []).map((hostname) => nodeNameOf(observed, hostname));
  const usableAgain = names.filter((node) => assigned.includes(node) && !recurring.includes(node));
  return required && usableAgain.length > 0 ? allowAvoidedNodes(observed, job, usableAgain) : undefined;
}

/** If `plan` would start the next attempt, returns a plan that waits for Kueue to assign other nodes instead. */
function withoutNextAttempt({ status }: Observed, plan: Plan): Plan {
  const startsAttempt = isBetweenAttempts(status) && !isBetweenAttempts(plan.status);
  const wait = { for: 'Queue', message: 'the job has asked Kueue for other nodes' } as const;
  return startsAttempt ? { actions: [], status, events: [], wait } : plan;
}

const pinnedHostname = ({ spec }: Pod) => spec.nodeSelector?.[hostnameLabel] ?? '';

/** Ends the attempt if a pod is unschedulable on the node that Kueue assigned. The next attempt avoids that node. */
function failIfUnschedulable(observed: Observed, job: Job, plan: Plan): Plan {
  if (isBetweenAttempts(observed.status)) return plan;
  const pod = observed.pods.find((each) => isActive(each) && schedulingFailureOf(each)?.blamesNodes);
  // If startup has timed out, `plan` would give up all assigned nodes. Override `plan` in that case, because it costs
  // less to replace only the node of the unschedulable pod.
  const isOverdue = endedForLackOfPods(plan.status);
  if (pod === undefined || (isBetweenAttempts(plan.status) && !isOverdue)) return plan;
  const node = nodeNameOf(observed, pinnedHostname(pod));
  const waitMs = Math.min(pinnedWaitMs, (job.spec.limits.startupSeconds * 1000) / 2);
  // Keep waiting if pods on the node are still terminating. Kueue may assign a node to a new job while the previous
  // pods on that node are still saving a checkpoint. The wait has a limit, because a pod can have any grace period.
  const isVacating = ({ metadata, spec }: Pod) =>
    spec.nodeName === node && Date.parse(metadata.deletionTimestamp ?? '') > observed.nowMs;
  const isBeingVacated = [...observed.pods, ...observed.otherPods()].some(isVacating);
  if (isBeingVacated && observed.timeLeft(`vacate ${node}`, terminationMs) > 0) return withRequeue(plan, waitMs);
  const leftMs = observed.timeLeft(`schedule ${pod.metadata.name}`, waitMs);
  if (leftMs > 0 && !isOverdue) return withRequeue(plan, leftMs);
  const cause = schedulingFailureOf(pod)?.message;
  const message = `the node that Kueue assigned cannot take the pod, so the job asks for another: ${cause}`;
  const termination = podTermination(pod, 'unschedulable', 'Unschedulable', message, observed.nowMs);
  return endAttempt(observed, job, { ...termination, node });
}

/** Ends the attempt if any pod has been unschedulable for `limits.startupSeconds`, even if no pod has a node yet. */
function giveUpIfUnschedulable(observed: Observed, job: Job, plan: Plan): Plan {
  const { status, pods } = observed;
  if (isBetweenAttempts(status) || isBetweenAttempts(plan.status)) return plan;
  if (!pods.some((pod) => isActive(pod) && schedulingFailureOf(pod))) return plan;
  const leftMs = observed.timeLeft('schedule', job.spec.limits.startupSeconds * 1000);
  if (leftMs > 0) return withRequeue(plan, leftMs);
  return releaseNodes(observed, job, conditionOf(plan.status, 'Running')?.message ?? '');
}

/**
 * Evicts the Workload of a job that could not start, so that Kueue chooses its flavor and topology domains again. After
 * the first eviction, the job keeps its place in the queue, because another choice may help. After later evictions, the
 * Workload is put on hold for a while. Otherwise Kueue would readmit it at once, and it would block the queue forever.
 */
function returnAdmission({ status, nowMs }: Observed, workload: Workload): object | undefined {
  const { reason, message } = conditionOf(status, 'Restarting')!;
  const { returnedAdmissions = 0 } = status.scheduling ?? {};
  const keepsPlace = reason === 'PartiallyScheduled' && returnedAdmissions === 0;
  const why = `its pods cannot be scheduled within this admission: ${message}`;
  return evict(workload, keepsPlace ? 'Unschedulable' : cannotStart, why, nowMs);
}
