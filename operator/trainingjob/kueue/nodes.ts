import { hostnameLabel, type Pod } from '../../kube/core.ts';
import { assignedHostnames, trueCondition, type Workload } from '../../kube/kueue.ts';
import { conditionOf, hasGivenUp, isBetweenAttempts } from '../conditions.ts';
import { type Plan, waking } from '../decision.ts';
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

/** Kueue looks for a replacement after a second, but may choose the same node, or another that the job avoids. */
const replacementMs = 20_000;
/** A pinned pod may have to wait for the pods of the node's previous user to terminate. */
const pinnedWaitMs = 30_000;

/** What the job does next, a patch of its Workload's status, and a remark for the condition Admitted. */
interface Step {
  plan: Plan;
  update?: object | undefined;
  note?: string;
}

/** Adjusts `plan`, which assumes that the job can run wherever Kueue has admitted it. */
export function onUsableNodes(observed: Observed, job: Job, workload: Workload, plan: Plan): Step {
  if (hasGivenUp(observed.status))
    return { plan: withoutNextAttempt(observed, plan), update: returnAdmission(observed, workload) };
  if (hasOutgrown(observed, job, workload)) {
    const update = evict(workload, 'Resized', 'the job asks for more pods', observed.nowMs);
    return { plan: withoutNextAttempt(observed, plan), update };
  }
  const assigned = assignedHostnames(workload);
  if (assigned === undefined) return { plan: giveUpIfUnschedulable(observed, job, plan) };
  const { status, pods, nowMs } = observed;
  const isBetween = isBetweenAttempts(status);
  const avoidance = nodesToAvoid(job, status, nowMs);
  const avoided = avoidance?.names ?? [];
  const excluded = avoidance?.required ? avoided : nodesWithRecurringFaults(status, nowMs);
  const mustLeave = (hostname: string) => isBetween && excluded.includes(nodeNameOf(observed, hostname));
  const isOwnRequest = (hostname: string) => avoided.includes(nodeNameOf(observed, hostname));

  // Kueue uses server-side apply, which does not remove the entries of other writers.
  const listed = (workload.status?.unhealthyNodes ?? []).map(({ name }) => name);
  const unhealthy = listed.filter((each) => assigned.includes(each) && (mustLeave(each) || !isOwnRequest(each)));
  const update = unhealthy.length < listed.length ? { unhealthyNodes: unhealthy.map((name) => ({ name })) } : undefined;

  // Kueue replaces one node at a time.
  const hostname = unhealthy[0] ?? assigned.find(mustLeave);
  if (hostname !== undefined && isBetween) {
    const request = unhealthy.length === 0 ? replaceNode(workload, hostname, nowMs) : update;
    const isTimed = listed.length > 0 && mustLeave(hostname);
    return awaitReplacement(observed, job, workload, plan, { node: nodeNameOf(observed, hostname), request, isTimed });
  }

  // Kueue has given the place of these pods to others.
  const moved = pods.filter((pod) => isActive(pod) && pinnedHostname(pod) && !assigned.includes(pinnedHostname(pod)));
  if (moved.length > 0 && unhealthy.length === 0)
    return {
      plan: { ...withoutNextAttempt(observed, plan), actions: removePods(observed, job, moved).actions },
      update,
    };
  return { plan: isBetween ? plan : failIfUnschedulable(observed, job, plan), update };
}

/** The name of the node with this hostname label, or the label if the node is unknown. */
function nodeNameOf({ nodes }: Observed, hostname: string): string {
  if (nodes?.get(`/${hostname}`)?.metadata.labels?.[hostnameLabel] === hostname) return hostname;
  return nodes?.list().find(({ metadata }) => metadata.labels?.[hostnameLabel] === hostname)?.metadata.name ?? hostname;
}

interface Replacement {
  node: string;
  /** The patch that asks Kueue for another node, if one is due. */
  request: object | undefined;
  /** The job has asked for the replacement itself. Kueue ends its own replacements, if need be with an eviction. */
  isTimed: boolean;
}

/** Delays the next attempt until Kueue has a replacement. Without one, the job uses the node or queues again. */
function awaitReplacement(
  observed: Observed,
  job: Job,
  workload: Workload,
  plan: Plan,
  replacement: Replacement,
): Step {
  const { node, request, isTimed } = replacement;
  const { status, nowMs } = observed;
  const note = `; Kueue is replacing node ${node}`;
  const timeLeft = (name: string, ms: number) => (isTimed ? observed.timeLeft(name, ms) : ms);
  // The search begins with Kueue's first answer, so that an outage does not use up its time.
  const unanswered = pendingRequest(workload);
  const searchMs = unanswered === 'first' ? 0 : timeLeft('replacement', replacementMs);
  const leftMs = unanswered ? timeLeft('answer', job.spec.limits.startupSeconds * 1000) : searchMs;
  const waiting = withoutNextAttempt(observed, plan);
  if (leftMs > 0) return { plan: waking(waiting, leftMs), update: request, note };
  if (!nodesWithRecurringFaults(status, nowMs).includes(node))
    return { plan: allowAvoidedNodes(observed, job, [node]) };
  return { plan: waiting, update: evict(workload, 'NodeFailures', `node ${node} was not replaced`, nowMs), note };
}

/** If Kueue has evicted the job for lack of a replacement, the next admission may include the avoided nodes. */
export function afterFailedReplacement(observed: Observed, job: Job, workload: Workload): Plan | undefined {
  const { status, nowMs } = observed;
  if (trueCondition(workload, 'Evicted')?.reason !== 'NodeFailures' || !isBetweenAttempts(status)) return undefined;
  const { names = [], required } = nodesToAvoid(job, status, nowMs) ?? {};
  const recurring = nodesWithRecurringFaults(status, nowMs);
  const assigned = (assignedHostnames(workload) ?? []).map((hostname) => nodeNameOf(observed, hostname));
  const needed = names.filter((node) => assigned.includes(node) && !recurring.includes(node));
  return required && needed.length > 0 ? allowAvoidedNodes(observed, job, needed) : undefined;
}

/** Does not start the next attempt, whose nodes are about to change. */
function withoutNextAttempt({ status }: Observed, plan: Plan): Plan {
  const startsAttempt = isBetweenAttempts(status) && !isBetweenAttempts(plan.status);
  return startsAttempt ? { actions: [], status, events: [] } : plan;
}

const pinnedHostname = ({ spec }: Pod) => spec.nodeSelector?.[hostnameLabel] ?? '';

/** Blames the node that cannot take the pod that Kueue has pinned to it, so that the next attempt gets another. */
function failIfUnschedulable(observed: Observed, job: Job, plan: Plan): Plan {
  const pod = observed.pods.find((each) => isActive(each) && schedulingFailureOf(each)?.blamesNodes);
  // Replacing one node costs less than giving back the admission, so it also comes first when the time is up.
  const isOverdue = hasGivenUp(plan.status);
  if (pod === undefined || (isBetweenAttempts(plan.status) && !isOverdue)) return plan;
  const node = nodeNameOf(observed, pinnedHostname(pod));
  const waitMs = Math.min(pinnedWaitMs, job.spec.limits.startupSeconds * 500);
  // Kueue frees the nodes of a deleted job at once, but its pods may use their grace period for a checkpoint.
  const isVacating = ({ metadata, spec }: Pod) =>
    spec.nodeName === node && Date.parse(metadata.deletionTimestamp ?? '') > observed.nowMs;
  if ([...observed.pods, ...observed.otherPods()].some(isVacating)) return waking(plan, waitMs);
  const leftMs = observed.timeLeft(`schedule ${pod.metadata.name}`, waitMs);
  if (leftMs > 0 && !isOverdue) return waking(plan, leftMs);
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
  if (leftMs > 0) return waking(plan, leftMs);
  return releaseNodes(observed, job, conditionOf(plan.status, 'Running')?.message ?? '');
}

/**
 * Gives back an admission in which the job could not start, so that Kueue chooses the flavor and the domains again. The
 * job keeps its place if another choice may help. Otherwise Kueue would admit it again at once, and it would block the
 * queue forever.
 */
function returnAdmission({ status, nowMs }: Observed, workload: Workload): object | undefined {
  const { reason, message } = conditionOf(status, 'Restarting')!;
  const { returnedAdmissions = 0 } = status.scheduling ?? {};
  const keepsPlace = reason === 'PartiallyScheduled' && returnedAdmissions === 0;
  const why = `its pods cannot be scheduled within this admission: ${message}`;
  return evict(workload, keepsPlace ? 'Unschedulable' : cannotStart, why, nowMs);
}
