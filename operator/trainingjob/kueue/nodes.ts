import { hostnameLabel, type Pod } from '../../kube/core.ts';
import { assignedNodes, trueCondition, type Workload, workloadCondition } from '../../kube/kueue.ts';
import { conditionOf, isBetweenAttempts } from '../conditions.ts';
import { type Plan, waking } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import { nodesToAvoid, nodesWithRecurringFaults } from '../failure/avoided-nodes.ts';
import type { Observed } from '../observe.ts';
import { isActive } from '../placement/membership.ts';
import { removePods } from '../removal.ts';
import { podTermination } from '../restart.ts';
import { allowAvoidedNodes, endAttempt } from '../status/end-attempt.ts';
import { evict, pendingRequest, replaceNode } from './workload-status.ts';

/* Keeps an admitted job off the nodes that it cannot use. See docs/design/operator-and-recovery.md. */

/** Kueue looks for a replacement after a second, but may choose the same node, or another that the job avoids. */
const replacementMs = 20_000;
/** A pinned pod may have to wait for the pods of the node's previous user to terminate. */
const pinnedWaitMs = 30_000;
const unschedulable = 'its pods cannot be scheduled within this admission';

/** What the job does next, a patch of its Workload's status, and a remark for the condition Admitted. */
interface Step {
  plan: Plan;
  update?: object | undefined;
  note?: string;
}

/** Adjusts `plan`, which assumes that the job can run wherever Kueue has admitted it. */
export function onUsableNodes(observed: Observed, job: Job, workload: Workload, plan: Plan): Step {
  const assigned = assignedNodes(workload);
  if (assigned === undefined) return requeueIfUnschedulable(observed, job, workload, plan);
  const { status, pods, nowMs } = observed;
  const isBetween = isBetweenAttempts(status);
  const avoidance = nodesToAvoid(job, status, nowMs);
  const recurring = nodesWithRecurringFaults(status, nowMs);
  const unwanted = isBetween ? (avoidance?.required ? avoidance.names : recurring) : [];
  const marked = (workload.status?.unhealthyNodes ?? []).map(({ name }) => name);
  // Kueue uses server-side apply, which does not remove the entries of other writers.
  const kept = marked.filter(
    (node) => assigned.has(node) && (unwanted.includes(node) || !avoidance?.names.includes(node)),
  );
  const update = kept.length < marked.length ? { unhealthyNodes: kept.map((name) => ({ name })) } : undefined;

  // Kueue replaces one node at a time.
  const faulty = kept[0] ?? unwanted.find((node) => assigned.has(node));
  if (faulty !== undefined && isBetween) {
    const note = `; Kueue is replacing node ${faulty}`;
    const isTimed = marked.length > 0 && unwanted.includes(faulty);
    const timeLeft = (name: string, ms: number) => (isTimed ? observed.timeLeft(name, ms) : ms);
    // The search begins with Kueue's first answer, so that an outage does not use up its time.
    const pending = pendingRequest(workload);
    const searchMs = pending === 'first' ? 0 : timeLeft('replacement', replacementMs);
    const leftMs = pending ? timeLeft('answer', job.spec.limits.startupSeconds * 1000) : searchMs;
    if (leftMs > 0) {
      const request = kept.length === 0 ? replaceNode(workload, faulty, nowMs) : update;
      return { plan: waking(paused(observed, plan), leftMs), update: request, note };
    }
    if (!recurring.includes(faulty)) return { plan: allowAvoidedNodes(observed, job, [faulty]) };
    return {
      plan: paused(observed, plan),
      update: evict(workload, 'NodeFailures', `node ${faulty} was not replaced`, nowMs),
      note,
    };
  }

  // Kueue has given the place of these pods to others.
  const moved = pods.filter((pod) => isActive(pod) && pinnedNode(pod) !== '' && !assigned.has(pinnedNode(pod)));
  if (moved.length > 0 && kept.length === 0)
    return { plan: { ...paused(observed, plan), actions: removePods(observed, job, moved).actions }, update };
  return { plan: isBetween ? plan : failIfUnschedulable(observed, job, plan), update };
}

/** If Kueue has evicted the job for lack of a replacement, the next admission may include the avoided nodes. */
export function afterFailedReplacement(observed: Observed, job: Job, workload: Workload): Plan | undefined {
  const { status, nowMs } = observed;
  if (trueCondition(workload, 'Evicted')?.reason !== 'NodeFailures' || !isBetweenAttempts(status)) return undefined;
  const { names = [], required } = nodesToAvoid(job, status, nowMs) ?? {};
  const recurring = nodesWithRecurringFaults(status, nowMs);
  const assigned = assignedNodes(workload);
  const needed = names.filter((node) => assigned?.has(node) && !recurring.includes(node));
  return required && needed.length > 0 ? allowAvoidedNodes(observed, job, needed) : undefined;
}

/** Does not start the next attempt, whose nodes are about to change. */
function paused({ status }: Observed, plan: Plan): Plan {
  return plan.credentialsRequest === undefined ? plan : { actions: [], status, events: [] };
}

const pinnedNode = ({ spec }: Pod) => spec.nodeSelector?.[hostnameLabel] ?? '';

/** The scheduler's reason for not placing a pod. A nominated pod waits only for its preemption victims. */
function verdictOf(pod: Pod): string | undefined {
  if (!isActive(pod) || pod.status?.nominatedNodeName) return undefined;
  return pod.status?.conditions?.find(({ reason }) => reason === 'Unschedulable')?.message;
}

/** Blames the node that cannot take the pod that Kueue has pinned to it, so that the next attempt gets another. */
function failIfUnschedulable(observed: Observed, job: Job, plan: Plan): Plan {
  // Other verdicts are about the pod's gang or its volume claims.
  const pod = observed.pods.find((each) => /node\(s\)|Insufficient|Too many pods/.test(verdictOf(each) ?? ''));
  if (pod === undefined || isBetweenAttempts(plan.status)) return plan;
  const waitMs = Math.min(pinnedWaitMs, job.spec.limits.startupSeconds * 500);
  // Kueue frees the nodes of a deleted job at once, but its pods may use their grace period for a checkpoint.
  const isVacating = ({ metadata, spec }: Pod) =>
    spec.nodeName === pinnedNode(pod) && Date.parse(metadata.deletionTimestamp ?? '') > observed.nowMs;
  if ([...observed.pods, ...observed.otherPods()].some(isVacating)) return waking(plan, waitMs);
  const leftMs = observed.timeLeft(`schedule ${pod.metadata.name}`, waitMs);
  if (leftMs > 0) return waking(plan, leftMs);
  const message = `the node that Kueue assigned cannot take the pod, so the job asks for another: ${verdictOf(pod)}`;
  const termination = podTermination(pod, 'unschedulable', 'Unschedulable', message, observed.nowMs);
  return endAttempt(observed, job, { ...termination, node: pinnedNode(pod) });
}

/**
 * Gives back an admission in which pods were unschedulable for `limits.startupSeconds`, so that Kueue chooses the
 * flavor and the domains again. Doing so twice in a row would keep resetting the timeout of `waitForPodsReady`.
 */
function requeueIfUnschedulable(observed: Observed, job: Job, workload: Workload, plan: Plan): Step {
  const { status, pods, nowMs } = observed;
  const hasGivenUp = isBetweenAttempts(status) && conditionOf(status, 'Restarting')?.reason === 'PartiallyScheduled';
  if (!hasGivenUp && !pods.some(verdictOf)) return { plan };
  const hasStarted = workloadCondition(workload, 'PodsReady')?.reason !== 'WaitForStart';
  if (!hasStarted && workloadCondition(workload, 'Evicted')?.message.endsWith(unschedulable)) return { plan };
  const leftMs = hasGivenUp ? 0 : observed.timeLeft('schedule', job.spec.limits.startupSeconds * 1000);
  if (leftMs > 0) return { plan: waking(plan, leftMs) };
  return { plan: paused(observed, plan), update: evict(workload, 'Unschedulable', unschedulable, nowMs) };
}
