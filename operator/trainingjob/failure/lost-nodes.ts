import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Node, Pod } from '../../kube/core.ts';
import type { Cache } from '../../kube/store.ts';
import { isTrue } from '../conditions.ts';
import { hasFailedAdmission, hasVanished, isShuttingDown } from '../kubernetes-messages.ts';
import { attemptOf } from '../restart.ts';

/** Why a node no longer runs pods. An unreachable node may still run them, if only its kubelet is cut off. */
interface NodeLoss {
  reason: 'NodeDeleted' | 'NodeShutdown' | 'NodeUnreachable' | 'NodeRestarted';
  message: string;
}

/** The cloud controller and the administrator, respectively, taint a machine that is turned off. */
const shutdownTaints = ['node.cloudprovider.kubernetes.io/shutdown', 'node.kubernetes.io/out-of-service'];

/**
 * Undefined if the node is up, or if the operator may not list nodes.
 * @param sinceMs also reports a node that is up, if its readiness has changed after this time
 */
export function lossOf(
  nodes: Cache<Node> | undefined,
  name: string | undefined,
  sinceMs = Infinity,
): NodeLoss | undefined {
  if (nodes === undefined || !name) return undefined;
  const node = nodes.get(`/${name}`);
  if (node === undefined) return { reason: 'NodeDeleted', message: `node ${name} was deleted` };
  const ready = node.status?.conditions?.find(({ type }) => type === 'Ready');
  if (isShuttingDown(ready?.message) || node.spec?.taints?.some(({ key }) => shutdownTaints.includes(key)))
    return { reason: 'NodeShutdown', message: `node ${name} was shut down` };
  if (ready?.status === 'Unknown')
    return { reason: 'NodeUnreachable', message: `node ${name} is turned off or unreachable` };
  return Date.parse(ready?.lastTransitionTime ?? '') > sinceMs ? restartOf(name) : undefined;
}

function restartOf(name = 'unknown'): NodeLoss {
  return { reason: 'NodeRestarted', message: `node ${name} was restarted or recreated` };
}

/**
 * Gives a pod on a deleted, shut down or restarted node the condition DisruptionTarget. The garbage collector or the
 * kubelet may add it too, but possibly after the worker has been taken for failed.
 */
export function withNodeLoss(pod: Pod, nodes: Cache<Node> | undefined, job: TrainingJobStatus): Pod {
  // Without a report of a kubelet, the node may never have existed.
  const current = pod.status?.containerStatuses && lossOf(nodes, pod.spec.nodeName);
  const isGone = current !== undefined && current.reason !== 'NodeUnreachable';
  if (!isGone && !wasLostInRestart(pod, nodes, job)) return pod;
  const loss = isGone ? current : restartOf(pod.spec.nodeName);
  const conditions = [{ type: 'DisruptionTarget', status: 'True', ...loss }, ...(pod.status?.conditions ?? [])];
  return { ...pod, status: { ...pod.status, conditions } };
}

/**
 * A kubelet that returns either misses the pod's containers, or rejects the pod because the node's labels or devices
 * are not back yet. The rejection of a new pod by a steady node is a fault of that node or of the template.
 */
function wasLostInRestart(pod: Pod, nodes: Cache<Node> | undefined, job: TrainingJobStatus): boolean {
  const { status, spec, metadata } = pod;
  const hasOwnCause = status?.reason !== undefined && !hasFailedAdmission(pod);
  if (hasOwnCause || metadata.deletionTimestamp !== undefined) return false;
  if (!hasFailedAdmission(pod))
    return (status?.containerStatuses ?? []).some(({ state }) => state?.terminated && hasVanished(state.terminated));
  const hasRun = isTrue(job, 'Running') || attemptOf(pod) < (job.attempt ?? 0);
  const startedMs = Date.parse(status?.startTime ?? '');
  return hasRun || lossOf(nodes, spec.nodeName, startedMs)?.reason === 'NodeRestarted';
}
