import { podAttemptOf } from '@hayate/crds/recovery.ts';
import type { Failure, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { hasEnded, type Node, type Pod } from '../../kube/core.ts';
import type { Cache } from '../../kube/store.ts';
import { conditionOf, isBetweenAttempts, isTrue } from '../conditions.ts';
import { isStandby } from '../desired/labels.ts';
import { hasFailedAdmission, hasVanished, isShuttingDown, withAdvice, withoutAge } from '../kubernetes-messages.ts';
import { attemptOf, indexOf } from '../worker-pod.ts';
import { isDisruption } from './diagnosis.ts';
import { hasAnswered, type PollAnswer, seemsToTrain } from './poll-answers.ts';

const lossReasons = ['NodeDeleted', 'NodeShutdown', 'NodeUnreachable', 'NodeNotReady', 'NodeRestarted'] as const;

/** Why a node counts as lost. An unreachable or not-ready node may still be running its pods. */
export interface NodeLoss {
  reason: (typeof lossReasons)[number];
  message: string;
}

/** Kubernetes takes up to this long to notice a dead node: `node-monitor-grace-period`, and a margin. */
export const nodeLossDetectionMs = 60_000;

/** Taints that mark a node as turned off. The cloud controller sets `shutdown`; an admin sets `out-of-service`. */
const shutdownTaints = ['node.cloudprovider.kubernetes.io/shutdown', 'node.kubernetes.io/out-of-service'];

/**
 * Why a node is lost. Undefined if the node is up, or if the operator may not list nodes.
 * @param sinceMs a ready node counts as restarted if its readiness has changed after this time
 */
export function lossOfNode(
  nodes: Cache<Node> | undefined,
  name: string | undefined,
  sinceMs = Infinity,
): NodeLoss | undefined {
  if (nodes === undefined || !name) return undefined;
  const node = nodes.get(`/${name}`);
  if (node === undefined) return { reason: 'NodeDeleted', message: `node ${name} was deleted` };
  const ready = readinessOf(node);
  if (isShuttingDown(ready?.message) || node.spec?.taints?.some(({ key }) => shutdownTaints.includes(key)))
    return { reason: 'NodeShutdown', message: `node ${name} was shut down` };
  if (ready?.status === 'Unknown') return unreachable(name);
  if (ready?.status === 'False')
    return { reason: 'NodeNotReady', message: `node ${name} is not ready (${withoutAge(ready.message)})` };
  return Date.parse(ready?.lastTransitionTime ?? '') > sinceMs ? restartOf(name) : undefined;
}

const readinessOf = ({ status }: Node) => status?.conditions?.find(({ type }) => type === 'Ready');

function unreachable(name = 'unknown'): NodeLoss {
  return { reason: 'NodeUnreachable', message: `node ${name} is turned off or unreachable` };
}

function restartOf(name = 'unknown'): NodeLoss {
  return { reason: 'NodeRestarted', message: `node ${name} was restarted or recreated` };
}

/** Returns why a pod's node is lost, or undefined if the node is up. Works in any phase of the pod. */
export function lossOfPodNode({ spec, status }: Pod, nodes: Cache<Node> | undefined): NodeLoss | undefined {
  const conditionOfPod = (name: string) => status?.conditions?.find(({ type }) => type === name);
  if (nodes !== undefined) {
    // Ignore pods that were never scheduled, because the pod template may name a node that has never existed.
    const hasHadNode = status?.containerStatuses !== undefined || conditionOfPod('PodScheduled')?.status === 'True';
    return hasHadNode ? lossOfNode(nodes, spec.nodeName) : undefined;
  }
  // If the operator may not list Nodes, infer the loss from the pod. When a ready pod loses its node, Kubernetes sets
  // the pod's Ready condition to False, but leaves its containers marked as ready. Look for that mismatch.
  const ready = conditionOfPod('Ready');
  const wasCleared = ready?.status === 'False' && (ready.reason ?? 'NodeNotReady') === 'NodeNotReady';
  const wasReady = status?.containerStatuses?.every((container) => container.ready) === true;
  return wasCleared && wasReady ? unreachable(spec.nodeName) : undefined;
}

/** Whether the pod's node is lost and its kubelet has stopped reporting. False during a graceful node shutdown. */
export function hasSilentKubelet(pod: Pod, nodes: Cache<Node> | undefined): boolean {
  const node = nodes?.get(`/${pod.spec.nodeName}`);
  return lossOfPodNode(pod, nodes) !== undefined && !(node && isShuttingDown(readinessOf(node)?.message));
}

/** The Node conditions under which a kubelet kills pods, and the resources that it is then short of. */
export const pressures: Readonly<Record<string, string>> = { DiskPressure: 'ephemeral-storage', PIDPressure: 'pids' };
/** A kubelet reports pressure with its next update of the Node, which it sends every 10 s. */
export const pressureReportMs = 20_000;

/**
 * If a worker was killed on a node that was under pressure at `timeMs`, describes that as an eviction. A kubelet
 * without disk space or PIDs may be unable to record the eviction in the pod.
 */
export function pressureOfNode(
  nodes: Cache<Node> | undefined,
  { class: kind, reason, node, suspectedNode }: Pick<Failure, 'class' | 'reason' | 'node' | 'suspectedNode'>,
  timeMs: number,
): { reason: string; message: string } | undefined {
  if ((kind !== 'killed' && kind !== 'terminated') || reason === 'OOMKilled') return undefined;
  const name = node ?? suspectedNode;
  const pressure = nodes
    ?.get(`/${name}`)
    ?.status?.conditions?.find(({ type, status }) => type in pressures && status === 'True');
  if (pressure === undefined || Date.parse(pressure.lastTransitionTime ?? '') > timeMs + pressureReportMs)
    return undefined;
  return {
    reason: pressure.type,
    message: withAdvice(`node ${name} was low on resource: ${pressures[pressure.type]}`),
  };
}

export function isCausedByLostNode({ class: kind, reason }: Failure): boolean {
  return kind === 'evicted' && lossReasons.some((each) => each === reason);
}

/**
 * Adds the DisruptionTarget condition to a pod on a lost node, so that the pod counts as evicted at once. Kubernetes
 * adds the condition only when the pod's toleration expires, and by then the worker would count as failed.
 *
 * An unreachable or not-ready node may still be running, so there are two exceptions. If the job is starting and the
 * pod's worker answers the operator, the pod is left unchanged. If the job is still training, the pod does not count as
 * evicted, even if Kubernetes has begun to evict it. A job that has lost its admission in Kueue does not count as
 * training, because the operator has deleted the job's pods and must see those deletions.
 */
export function withNodeLoss(
  pod: Pod,
  nodes: Cache<Node> | undefined,
  job: TrainingJobStatus,
  pollAnswers: readonly PollAnswer[],
): Pod {
  const { conditions = [] } = pod.status ?? {};
  const current = lossOfPodNode(pod, nodes);
  const isInGroup = !isStandby(pod) && attemptOf(pod) === podAttemptOf(job, indexOf(pod)) && !hasEnded(pod);
  const mayBeUp = isInGroup && (current?.reason === 'NodeUnreachable' || current?.reason === 'NodeNotReady');
  const isRunning = isTrue(job, 'Running');
  if (mayBeUp && !isRunning && !isBetweenAttempts(job) && hasAnswered(pollAnswers, pod.metadata.name)) return pod;
  // A job that is refused or being deleted keeps its true Running condition when Kueue evicts it.
  const hasLostAdmission = conditionOf(job, 'Admitted')?.status === 'False';
  if (mayBeUp && isRunning && !hasLostAdmission && seemsToTrain(pollAnswers)) {
    const { deletionTimestamp: _, ...metadata } = pod.metadata;
    return {
      ...pod,
      metadata,
      status: { ...pod.status, conditions: conditions.filter((each) => !isDisruption(each)) },
    };
  }
  const loss = current ?? (wasLostInRestart(pod, nodes, job) ? restartOf(pod.spec.nodeName) : undefined);
  if (loss === undefined) return pod;
  const disruption = { type: 'DisruptionTarget', status: 'True', ...loss };
  return { ...pod, status: { ...pod.status, conditions: [disruption, ...conditions] } };
}

/**
 * Whether the pod ended because its node restarted. After a restart, the kubelet either cannot find the pod's
 * containers, or rejects the pod because node labels or devices are still missing. Other rejections return false.
 */
function wasLostInRestart(pod: Pod, nodes: Cache<Node> | undefined, job: TrainingJobStatus): boolean {
  const { status, spec, metadata } = pod;
  const hasOwnCause = status?.reason !== undefined && !hasFailedAdmission(pod);
  if (hasOwnCause || metadata.deletionTimestamp !== undefined) return false;
  if (!hasFailedAdmission(pod))
    return (status?.containerStatuses ?? []).some(({ state }) => state?.terminated && hasVanished(state.terminated));
  const hasRun = isTrue(job, 'Running') || attemptOf(pod) < (job.attempt ?? 0);
  const startedMs = Date.parse(status?.startTime ?? '');
  return hasRun || lossOfNode(nodes, spec.nodeName, startedMs)?.reason === 'NodeRestarted';
}
