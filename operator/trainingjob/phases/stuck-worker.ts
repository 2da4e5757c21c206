/**
 * Finds a worker that is stuck on a Ready node, because it cannot start or cannot reach a service. A broken node and an
 * outage have the same symptoms, and only the job's own workers tell them apart. If the same works for a worker on
 * another node, the node is unfit. Otherwise the worker is moved after a timeout, and no node is blamed. See
 * docs/design/operator-and-recovery.md.
 */
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { hasEnded, type Pod } from '../../kube/core.ts';
import { hasTrained, hasTrainedSince, isTrue } from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import { movesSinceTraining, nodesToAvoid } from '../failure/avoided-nodes.ts';
import { lossOfNode } from '../failure/lost-nodes.ts';
import type { Observed } from '../observe.ts';
import { capacityFor } from '../placement/competition.ts';
import type { PodFailureReason } from '../reasons.ts';
import {
  areApart,
  attemptOf,
  hasRun,
  indexOf,
  type PendingFailure,
  podTermination,
  stuckContainer,
  unfitNode,
  withoutBlame,
} from '../restart.ts';

/** Within this time, a kubelet tries three times to start a container, and a worker to reach the storage. */
const comparisonMs = 35_000;
/** Without a comparison, a worker is moved after this time. Each move since the job last trained doubles it. */
const firstMoveMs = 60_000;
/** No event tells a job that another node has become free, so the job looks for one at this interval. */
const recheckMs = 30_000;

/** What a worker has failed to do. */
interface Symptom {
  pod: Pod;
  reason: PodFailureReason;
  message: string;
  /** Whether the same has worked for another worker. */
  worksFor: (other: Pod) => boolean;
}

/** Returns the stuck worker that is due first, if there is one. */
export function stuckWorker(observed: Observed, job: Job, members: readonly Pod[]): PendingFailure | undefined {
  const { status, pollAnswers, nowMs, timeLeft } = observed;
  const symptoms = members.flatMap((pod) => symptomOf(observed, pod, members) ?? []);
  const hasRoom = () => hasFreeNode(observed, job, symptoms);
  const failures = symptoms.map(({ pod, reason, message, worksFor }): PendingFailure => {
    const stuckMs = -timeLeft(`stuck ${pod.metadata.name}`, 0);
    // A pod is on an avoided node only because no other node had room, so blaming that node again would not help.
    const isAvoided = nodesToAvoid(job, status, nowMs)?.names.includes(pod.spec.nodeName!);
    const witness = isAvoided ? undefined : members.find((other) => areApart(pod, other) && worksFor(other));
    if (witness !== undefined) {
      const patienceMs = isOnlyHolder(observed, pod, members) ? 1000 * job.spec.limits.startupSeconds : comparisonMs;
      const termination = unfitNode(podTermination(pod, 'stuck', reason, message, nowMs), witness);
      return { termination, leftMs: timeLeft(`unfit ${pod.metadata.name}`, patienceMs) };
    }
    const lacksStorage = ({ metadata }: Pod) =>
      pollAnswers.some((answer) => answer.pod === metadata.name && answer.reachesStorage === false);
    const affected = [...symptoms.map((each) => each.pod), ...members.filter(lacksStorage)];
    const isShared = affected.some((other) => areApart(pod, other));
    const leftMs = moveAfterMs(observed, job, pod, { members, hasRoom, isShared }) - stuckMs;
    const termination = withoutBlame(podTermination(pod, 'stuck', reason, message, nowMs));
    return { termination, leftMs: Math.min(leftMs, recheckMs) };
  });
  // A node that is blamed tells more than a move, so it comes first if both are due.
  const urgencyOf = ({ termination, leftMs }: PendingFailure) => Math.max(leftMs, termination.node ? -1 : 0);
  return failures.toSorted((a, b) => urgencyOf(a) - urgencyOf(b))[0];
}

function symptomOf({ status, pollAnswers }: Observed, pod: Pod, members: readonly Pod[]): Symptom | undefined {
  // A sidecar that cannot start does not keep a running worker from training.
  const stuck = hasRun(pod) ? undefined : stuckContainer(pod);
  // A configuration error means a missing Secret or ConfigMap, which would be missing on any node.
  if (stuck !== undefined && stuck.reason !== 'CreateContainerConfigError') {
    // A pod of an earlier attempt may have started before the registry went down, or before its tag was pushed again.
    return { ...stuck, pod, worksFor: (other) => hasRun(other) && attemptOf(other) === attemptOf(pod) };
  }
  const answerOf = ({ metadata }: Pod) => pollAnswers.find((each) => each.pod === metadata.name);
  const { outage, reachesStorage } = answerOf(pod) ?? {};
  if (outage === undefined) return undefined;
  // Only a new group needs DNS, and a name does not resolve until its pod is up.
  if (outage.service === 'DNS' && (isTrue(status, 'Running') || !members.every(hasRun))) return undefined;
  const worksFor = (other: Pod) => reachesStorage === false && answerOf(other)?.reachesStorage === true;
  return { pod, reason: `${outage.service}Unreachable`, message: outage.message, worksFor };
}

interface Circumstances {
  members: readonly Pod[];
  /** Whether another node is free. This looks at all pods of the cluster. */
  hasRoom: () => boolean;
  /** Whether a worker on another node is stuck too, or cannot reach the storage. */
  isShared: boolean;
}

/** How long a stuck worker stays on its node if no other worker does better. May be infinite. */
function moveAfterMs({ status }: Observed, job: Job, pod: Pod, { members, hasRoom, isShared }: Circumstances): number {
  const startupMs = 1000 * job.spec.limits.startupSeconds;
  const placed = members.filter(({ spec }) => spec.nodeName !== undefined);
  if (placed.length < job.spec.workers.replicas) return Infinity;
  // A worker that holds steps moves last, and only if that is the one way to find out whether its node is at fault.
  const isOnOnlyNode = !members.some((other) => areApart(pod, other));
  if (holdsSteps(status, pod)) return isOnOnlyNode && hasRoom() ? startupMs : Infinity;
  // Without a free node, the worker returns to its own. That helps only an elastic job, which then shrinks.
  if (!hasRoom()) return job.maxReplicas === undefined || isShared ? Infinity : startupMs;
  // A job that has never trained may have a wrong image or address. After one move, its startup timeout must end it.
  const moves = movesSinceTraining(status).filter((move) => move.class === 'stuck').length;
  return moves > 0 && !hasTrained(status) ? Infinity : Math.min(firstMoveMs * 2 ** moves, startupMs);
}

/** Whether a worker trains, or did so until the job stopped. It may then have steps that are not saved. */
function holdsSteps(status: TrainingJobStatus, { metadata }: Pod): boolean {
  return hasTrainedSince(status, metadata.creationTimestamp);
}

/** Whether no other pod has the unsaved steps. The first and the last worker of an unsharded job keep snapshots. */
function isOnlyHolder({ status }: Observed, pod: Pod, members: readonly Pod[]): boolean {
  if ((status.progress?.sharding ?? 'None') !== 'None' || isTrue(status, 'Running')) return false;
  const keepsSnapshot = (member: Pod) => [0, members.length - 1].includes(indexOf(member));
  const holders = members.filter((member) => keepsSnapshot(member) && holdsSteps(status, member));
  return holders.length === 1 && holders[0] === pod;
}

/** Whether a stuck worker might fit on another node. The operator sees only the pods of TrainingJobs there. */
function hasFreeNode({ nodes, pods, otherPods }: Observed, job: Job, symptoms: readonly Symptom[]): boolean {
  if (job.hasSharedVolume === true || job.spec.workers.template.spec?.['nodeName']) return false;
  if (nodes === undefined) return true;
  const livePods = [...pods, ...otherPods()].filter((pod) => !hasEnded(pod));
  const tenants = Map.groupBy(livePods, ({ spec }) => spec.nodeName);
  const stuckNodes = new Set(symptoms.map(({ pod }) => pod.spec.nodeName));
  return nodes.list().some((node) => {
    const { name } = node.metadata;
    const isCandidate = !stuckNodes.has(name) && lossOfNode(nodes, name) === undefined;
    return isCandidate && capacityFor(symptoms[0]!.pod.spec, node, tenants.get(name)) > 0;
  });
}
