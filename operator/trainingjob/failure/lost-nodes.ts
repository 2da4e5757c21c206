import type { Node, Pod } from '../../kube/core.ts';
import type { Cache } from '../../kube/store.ts';

/** Why a node no longer runs pods. An unreachable node may still run them, if only its kubelet is cut off. */
interface NodeLoss {
  reason: 'NodeDeleted' | 'NodeShutdown' | 'NodeUnreachable';
  message: string;
}

/** The cloud controller and the administrator, respectively, taint a machine that is turned off. */
const shutdownTaints = ['node.cloudprovider.kubernetes.io/shutdown', 'node.kubernetes.io/out-of-service'];

/** Undefined if the node is up, or if the operator may not list nodes. */
export function lossOf(nodes: Cache<Node> | undefined, name: string | undefined): NodeLoss | undefined {
  if (nodes === undefined || !name) return undefined;
  const node = nodes.get(`/${name}`);
  if (node === undefined) return { reason: 'NodeDeleted', message: `node ${name} was deleted` };
  const ready = node.status?.conditions?.find(({ type }) => type === 'Ready');
  if (ready?.message?.includes('shutting down') || node.spec?.taints?.some(({ key }) => shutdownTaints.includes(key)))
    return { reason: 'NodeShutdown', message: `node ${name} was shut down` };
  if (ready?.status !== 'Unknown') return undefined;
  return { reason: 'NodeUnreachable', message: `node ${name} is turned off or unreachable` };
}

/**
 * Gives a pod on a deleted or shut down node the condition DisruptionTarget. The garbage collector or the kubelet adds
 * it too, but possibly after the worker has been taken for failed.
 */
export function withNodeLoss(pod: Pod, nodes: Cache<Node> | undefined): Pod {
  // Without a report of a kubelet, the node may never have existed.
  const loss = pod.status?.containerStatuses && lossOf(nodes, pod.spec.nodeName);
  if (loss === undefined || loss.reason === 'NodeUnreachable') return pod;
  const conditions = [{ type: 'DisruptionTarget', status: 'True', ...loss }, ...(pod.status?.conditions ?? [])];
  return { ...pod, status: { ...pod.status, conditions } };
}
