import { hostnameLabel, type Pod } from '../../kube/core.ts';
import { assignedHostnames, trueCondition, type Workload } from '../../kube/kueue.ts';
import { conditionOf, hasGivenUp, isBetweenAttempts } from '../conditions.ts';
import { type Plan, withRequeue } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import { nodesToAvoid, nodesWithRecurringFaults } from '../failure/avoided-nodes.ts';
import { schedulingFailureOf } from '../kubernetes-messages.ts';
import type { Observed } from '../observe.ts';
import { isActive } from '../placement/membership.ts';
import { removePods } from '../removal.ts';
import { podTermination } from '../restart.ts';
import { allowAvoidedNodes, endAttempt, releaseNodes } from '../status/end-attempt.ts';
import { hasOutgrown } from './partial-admission.ts';
import { cannotStart, evict, pendingRequest, replaceNode } from './workload-status.ts';

/*
 * Keeps an admitted job off the nodes that it cannot use. Kueue identifies a node by its hostname label, and the job's
 * status by its name, which may differ. See docs/design/operator-and-recovery.md.
 */

/** How long Kueue may search for a replacement node. It answers in a second, but may choose an avoided node again. */
const searchMs = 20_000;
/** A pinned pod may have to wait for the pods of the node's previous user to terminate. */
const pinnedWaitMs = 30_000;

/** The job's adjusted plan, a patch of its Workload's status, and a note for the message of the Admitted condition. */
interface Step {
  plan: Plan;
  statusPatch?: object | undefined;
  note?: string;
}

/** Whether the job can run where Kueue has admitted it. docs/design/operator-and-recovery.md lists these states. */
type PlacementState =
  | { state: 'GivenUp' | 'Outgrown' | 'Unpinned' }
  | { state: 'Replacing'; replacement: Replacement }
  | { state: 'Moved'; pods: Pod[]; cleanup: UnhealthyNodes['cleanup'] }
  | { state: 'Pinned'; cleanup: UnhealthyNodes['cleanup'] };

/** The Workload's `status.unhealthyNodes`. */
interface UnhealthyNodes {
  /** The listed hostnames that still need a replacement. */
  unhealthy: string[];
  /** The patch that removes the stale entries, if there are any. */
  cleanup: object | undefined;
}

interface Replacement {
  node: string;
  /** The patch that asks Kueue for another node, if one is due. */
  request: object | undefined;
  /** Whether the job has already asked for the replacement itself, and so has to time it out. */
  isOwnRequest: boolean;
}

/** Adjusts `plan`, which assumes that the job can run wherever Kueue has admitted it. */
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

/** Returns the first placement state that applies. */
function placementStateOf(observed: Observed, job: Job, workload: Workload): PlacementState {
  const { status, pods, nowMs } = observed;
  if (hasGivenUp(status)) return { state: 'GivenUp' };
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

/** Drops the entries of `unhealthyNodes` whose node is no longer assigned, or that the job no longer asks to leave. */
function withoutStaleEntries(
  observed: Observed,
  job: Job,
  listed: readonly string[],
  { assigned, toLeave }: Record<'assigned' | 'toLeave', readonly string[]>,
): UnhealthyNodes {
  const avoidedNodes = nodesToAvoid(job, observed.status, observed.nowMs)?.names ?? [];
  // `unhealthyNodes` has two writers: the operator adds the job's avoided nodes, and Kueue adds all other entries.
  const isListedByJob = (hostname: string) => avoidedNodes.includes(nodeNameOf(observed, hostname));
  const isWithdrawn = (hostname: string) => isListedByJob(hostname) && !toLeave.includes(hostname);
  const unhealthy = listed.filter((hostname) => assigned.includes(hostname) && !isWithdrawn(hostname));
  // The operator removes stale entries itself, because Kueue's server-side apply keeps those of other writers.
  const hasStaleEntries = unhealthy.length < listed.length;
  const cleanup = hasStaleEntries ? { unhealthyNodes: unhealthy.map((name) => ({ name })) } : undefined;
  return { unhealthy, cleanup };
}

/** The assigned nodes that the next attempt must not use. A running attempt stays where it is. */
function hostnamesToLeave(observed: Observed, job: Job, assigned: readonly string[]): string[] {
  const { status, nowMs } = observed;
  if (!isBetweenAttempts(status)) return [];
  const avoidance = nodesToAvoid(job, status, nowMs);
  const forbiddenNodes = avoidance?.required ? avoidance.names : nodesWithRecurringFaults(status, nowMs);
  return assigned.filter((hostname) => forbiddenNodes.includes(nodeNameOf(observed, hostname)));
}

/** The name of the node with this hostname label, or the label if the node is unknown. */
function nodeNameOf({ nodes }: Observed, hostname: string): string {
  if (nodes?.get(`/${hostname}`)?.metadata.labels?.[hostnameLabel] === hostname) return hostname;
  return nodes?.list().find(({ metadata }) => metadata.labels?.[hostnameLabel] === hostname)?.metadata.name ?? hostname;
}

/**
 * Delays the next attempt until Kueue has replaced the node. If Kueue finds no replacement, the job uses the node
 * again. If that node has recurring faults, the job gives back its admission instead.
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

/** Time left for the job's request: `limits.startupSeconds` for an answer, and {@link searchMs} for another node. */
function ownRequestLeftMs({ timeLeft }: Observed, job: Job, workload: Workload): number {
  const unanswered = pendingRequest(workload);
  // The search begins with the first answer, so that an outage of Kueue does not use up its time.
  if (unanswered === 'first') return timeLeft('answer', answerTimeoutMs(job));
  // Read this timer during further requests too, because `timeLeft` forgets a timer that a reconcile does not read.
  const searchLeftMs = timeLeft('replacement', searchMs);
  return unanswered === 'further' ? timeLeft('answer', answerTimeoutMs(job)) : searchLeftMs;
}

/** When to check again on a node replacement that Kueue started itself, or that the job has only just requested. */
function recheckAfterMs(job: Job, workload: Workload): number {
  return pendingRequest(workload) === undefined ? searchMs : answerTimeoutMs(job);
}

/** After Kueue has evicted the job because it found no replacement node, lets the job use its avoided nodes again. */
export function afterFailedReplacement(observed: Observed, job: Job, workload: Workload): Plan | undefined {
  const { status, nowMs } = observed;
  if (trueCondition(workload, 'Evicted')?.reason !== 'NodeFailures' || !isBetweenAttempts(status)) return undefined;
  const { names = [], required } = nodesToAvoid(job, status, nowMs) ?? {};
  const recurring = nodesWithRecurringFaults(status, nowMs);
  const assigned = (assignedHostnames(workload) ?? []).map((hostname) => nodeNameOf(observed, hostname));
  const usableAgain = names.filter((node) => assigned.includes(node) && !recurring.includes(node));
  return required && usableAgain.length > 0 ? allowAvoidedNodes(observed, job, usableAgain) : undefined;
}

/** Does not start the next attempt, whose nodes are about to change. */
function withoutNextAttempt({ status }: Observed, plan: Plan): Plan {
  const startsAttempt = isBetweenAttempts(status) && !isBetweenAttempts(plan.status);
  const wait = { for: 'Queue', message: 'the job has asked Kueue for other nodes' } as const;
  return startsAttempt ? { actions: [], status, events: [], wait } : plan;
}

const pinnedHostname = ({ spec }: Pod) => spec.nodeSelector?.[hostnameLabel] ?? '';

/** Ends the attempt if a node cannot take the pod that Kueue pinned to it. The next attempt avoids that node. */
function failIfUnschedulable(observed: Observed, job: Job, plan: Plan): Plan {
  if (isBetweenAttempts(observed.status)) return plan;
  const pod = observed.pods.find((each) => isActive(each) && schedulingFailureOf(each)?.blamesNodes);
  // Try to replace the node even if the plan would give back the whole admission, since a replacement costs less.
  const isOverdue = hasGivenUp(plan.status);
  if (pod === undefined || (isBetweenAttempts(plan.status) && !isOverdue)) return plan;
  const node = nodeNameOf(observed, pinnedHostname(pod));
  const waitMs = Math.min(pinnedWaitMs, (job.spec.limits.startupSeconds * 1000) / 2);
  // Wait for other pods on the node to terminate. Kueue reassigns a node at once, while they may still be saving.
  const isVacating = ({ metadata, spec }: Pod) =>
    spec.nodeName === node && Date.parse(metadata.deletionTimestamp ?? '') > observed.nowMs;
  if ([...observed.pods, ...observed.otherPods()].some(isVacating)) return withRequeue(plan, waitMs);
  const leftMs = observed.timeLeft(`schedule ${pod.metadata.name}`, waitMs);
  if (leftMs > 0 && !isOverdue) return withRequeue(plan, leftMs);
  const cause = schedulingFailureOf(pod)?.message;
  const message = `the node that Kueue assigned cannot take the pod, so the job asks for another: ${cause}`;
  const termination = podTermination(pod, 'unschedulable', 'Unschedulable', message, observed.nowMs);
  return endAttempt(observed, job, { ...termination, node });
}

/** Ends an attempt whose pods were unschedulable for `limits.startupSeconds`, even if it occupies no node. */
function giveUpIfUnschedulable(observed: Observed, job: Job, plan: Plan): Plan {
  const { status, pods } = observed;
  if (isBetweenAttempts(status) || isBetweenAttempts(plan.status)) return plan;
  if (!pods.some((pod) => isActive(pod) && schedulingFailureOf(pod))) return plan;
  const leftMs = observed.timeLeft('schedule', job.spec.limits.startupSeconds * 1000);
  if (leftMs > 0) return withRequeue(plan, leftMs);
  return releaseNodes(observed, job, conditionOf(plan.status, 'Running')?.message ?? '');
}

/**
 * Gives back an admission in which the job could not start, so that Kueue chooses the flavor and topology domains anew.
 * The first time, the job keeps its place in the queue, as another choice may help. After that, the Workload goes on
 * hold for a while. Otherwise Kueue would admit it again at once, and the job would block the queue forever.
 */
function returnAdmission({ status, nowMs }: Observed, workload: Workload): object | undefined {
  const { reason, message } = conditionOf(status, 'Restarting')!;
  const { returnedAdmissions = 0 } = status.scheduling ?? {};
  const keepsPlace = reason === 'PartiallyScheduled' && returnedAdmissions === 0;
  const why = `its pods cannot be scheduled within this admission: ${message}`;
  return evict(workload, keepsPlace ? 'Unschedulable' : cannotStart, why, nowMs);
}
