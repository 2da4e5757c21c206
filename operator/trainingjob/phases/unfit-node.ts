/*
 * Finds a node that is Ready, but cannot run its worker. An outage of the registry or the storage looks the same from
 * that node, so the node is blamed only if a worker on another one succeeds at the same thing.
 */
import { serviceUnavailable } from '@hayate/crds/waiting.ts';
import type { Pod } from '../../kube/core.ts';
import { hasTrained } from '../conditions.ts';
import { doubtedNodes } from '../failure/avoided-nodes.ts';
import { isPullError } from '../kubernetes-messages.ts';
import type { Observed } from '../observe.ts';
import { attemptOf, hasRun, podTermination, stuckContainer, type Termination } from '../restart.ts';

/** The kubelet tries three times to start a container within this time. */
const containerRetriesMs = 35_000;
/** How long storage must fail before a node is blamed. By then, probes from before an outage have expired. */
const storageRetriesMs = 45_000;

/** Finds a node that cannot run its worker. Its failure ends the attempt if nothing changes within `leftMs`. */
export function unfitNode(
  observed: Observed,
  members: readonly Pod[],
): { termination: Termination; leftMs: number } | undefined {
  const { status, nowMs, timeLeft } = observed;
  // Skip pods on avoided nodes: they are there only because the job fits nowhere else.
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
  // For a pull error, compare only with a pod of the same attempt. A survivor pulled its image earlier.
  const witness = others.find((other) => !isPullError(reason) || attemptOf(other) === attemptOf(pod));
  if (witness) return { ...fault, class: 'nodeUnfit', message: `${message}; it runs on node ${witness.spec.nodeName}` };
  const hasTriedElsewhere = doubtedNodes(status, nowMs)?.names.includes(pod.spec.nodeName!);
  return others.length === 0 || hasTriedElsewhere ? undefined : { ...fault, class: 'imageUnavailable' };
}

function storageFault({ testimonies }: Observed, pod: Pod, members: readonly Pod[]): Fault | undefined {
  const testimonyOf = ({ metadata }: Pod) => testimonies.find((each) => each.pod === metadata.name);
  const { outage, reachesStorage } = testimonyOf(pod) ?? {};
  if (outage?.service !== 'Storage' || reachesStorage !== false) return undefined;
  const witness = members.find((other) => areApart(pod, other) && testimonyOf(other)?.reachesStorage);
  const message = `${outage.message}; node ${witness?.spec.nodeName} reaches the storage`;
  return witness && { class: 'nodeUnfit', reason: 'StorageUnreachable', message, afterMs: storageRetriesMs };
}

/** Blames a job's only node after a long wait for the registry or storage, as there is no node to compare with. */
function faultOfOnlyNode({ job, status, nowMs }: Observed, pod: Pod, members: readonly Pod[]): Fault | undefined {
  const { waiting } = status;
  if (waiting?.for !== 'Registry' && waiting?.for !== 'Storage') return undefined;
  const hasTriedElsewhere = doubtedNodes(status, nowMs)?.names.includes(pod.spec.nodeName!);
  if (!hasTrained(status) || hasTriedElsewhere || members.some((other) => areApart(pod, other))) return undefined;
  const kind = waiting.for === 'Registry' ? 'imageUnavailable' : 'storage';
  const afterMs = 1000 * job!.spec.limits.startupSeconds;
  return { class: kind, reason: serviceUnavailable, message: waiting.message, afterMs };
}
