/*
 * Finds a node that is Ready but cannot run its worker, for example because it cannot pull the image or reach storage.
 * A cluster-wide outage has the same symptoms, so a node is blamed only if a worker on another node is unaffected.
 */
import { serviceUnavailable } from '@hayate/crds/waiting.ts';
import type { Pod } from '../../kube/core.ts';
import { hasTrained } from '../conditions.ts';
import { softAvoidedNodes } from '../failure/avoided-nodes.ts';
import { isPullError } from '../kubernetes-messages.ts';
import type { Observed } from '../observe.ts';
import { attemptOf, hasRun, podTermination, stuckContainer, type Termination } from '../restart.ts';

/**
 * A node is blamed once a container has been failing to start on it for this long. Within this time, the kubelet tries
 * three times to start the container.
 */
const containerRetriesMs = 35_000;
/**
 * How long a worker must fail to reach storage before its node is blamed. If storage is down for all nodes, the other
 * workers report the outage within this time too, and then no node is blamed.
 */
const storageRetriesMs = 45_000;

/**
 * Finds a node that cannot run its worker. If the node's problem lasts for another `leftMs` milliseconds, the caller
 * should end the attempt with the returned `termination`.
 */
export function unfitNode(
  observed: Observed,
  members: readonly Pod[],
): { termination: Termination; leftMs: number } | undefined {
  const { status, nowMs, timeLeft } = observed;
  // Skip pods on nodes that the job already tries to avoid. Such a pod is there only because no other node had room.
  const movable = members.filter(({ spec }) => spec.nodeName && !status.avoidedNodes?.names.includes(spec.nodeName));
  for (const pod of movable) {
    const fault =
      containerFault(observed, pod, members) ??
      storageFault(observed, pod, members) ??
      faultOfOnlyNode(observed, pod, members);
    if (fault === undefined) continue;
    const termination = podTermination(pod, fault.class, fault.reason, fault.message, nowMs);
    return { termination, leftMs: timeLeft(`unfit ${pod.metadata.name}`, fault.afterMs) };
  }
  return undefined;
}

type Fault = Pick<Termination, 'class' | 'reason' | 'message'> & { afterMs: number };

const areApart = (a: Pod, b: Pod) => a.spec.nodeName !== b.spec.nodeName;

function containerFault({ status, nowMs }: Observed, pod: Pod, members: readonly Pod[]): Fault | undefined {
  const stuck = stuckContainer(pod);
  // A configuration error means a missing Secret or ConfigMap, which is no fault of the node.
  if (stuck === undefined || stuck.reason === 'CreateContainerConfigError') return undefined;
  const { reason, message } = stuck;
  const others = members.filter((other) => areApart(pod, other) && hasRun(other));
  const fault = { reason, message, afterMs: containerRetriesMs };
  // Look for a pod that has started on another node, as evidence that only this node is at fault. For an image pull
  // error, that pod must be from the same attempt. An older pod may have pulled its image before a registry outage.
  const witness = others.find((other) => !isPullError(reason) || attemptOf(other) === attemptOf(pod));
  if (witness) return { ...fault, class: 'nodeUnfit', message: `${message}; it runs on node ${witness.spec.nodeName}` };
  const hasTriedElsewhere = softAvoidedNodes(status, nowMs)?.names.includes(pod.spec.nodeName!);
  return others.length === 0 || hasTriedElsewhere ? undefined : { ...fault, class: 'imageUnavailable' };
}

function storageFault({ pollAnswers }: Observed, pod: Pod, members: readonly Pod[]): Fault | undefined {
  const pollAnswerOf = ({ metadata }: Pod) => pollAnswers.find((each) => each.pod === metadata.name);
  const { outage, reachesStorage } = pollAnswerOf(pod) ?? {};
  if (outage?.service !== 'Storage' || reachesStorage !== false) return undefined;
  const witness = members.find((other) => areApart(pod, other) && pollAnswerOf(other)?.reachesStorage);
  const message = `${outage.message}; node ${witness?.spec.nodeName} reaches the storage`;
  return witness && { class: 'nodeUnfit', reason: 'StorageUnreachable', message, afterMs: storageRetriesMs };
}

/**
 * Handles a single-node job that has waited too long for the image registry or for storage. With only one node, the
 * operator cannot tell whether the service or the node is at fault. This function blames the node, so that the job
 * tries another node.
 */
function faultOfOnlyNode({ job, status, nowMs }: Observed, pod: Pod, members: readonly Pod[]): Fault | undefined {
  const { waiting } = status;
  if (waiting?.for !== 'Registry' && waiting?.for !== 'Storage') return undefined;
  const hasTriedElsewhere = softAvoidedNodes(status, nowMs)?.names.includes(pod.spec.nodeName!);
  if (!hasTrained(status) || hasTriedElsewhere || members.some((other) => areApart(pod, other))) return undefined;
  const kind = waiting.for === 'Registry' ? 'imageUnavailable' : 'storage';
  const afterMs = 1000 * job!.spec.limits.startupSeconds;
  return { class: kind, reason: serviceUnavailable, message: waiting.message, afterMs };
}
