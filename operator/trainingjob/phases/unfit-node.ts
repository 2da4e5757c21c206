/*
 * Finds a node that is Ready but cannot run its worker, for example because it cannot pull the image or reach storage.
 * A cluster-wide outage has the same symptoms, so a node is blamed only if another node is unaffected.
 */
import { isSharedService, serviceUnavailable } from '@hayate/crds/waiting.ts';
import type { Pod } from '../../kube/core.ts';
import { hasTrained } from '../conditions.ts';
import { softAvoidedNodes } from '../failure/avoided-nodes.ts';
import { isPullError } from '../kubernetes-messages.ts';
import type { Observed } from '../observe.ts';
import { attemptOf, hasRun, podTermination, stuckContainer, type Termination, withoutBlame } from '../restart.ts';
import { compareNodes } from './probes.ts';

/**
 * A node is blamed once a container has been failing to start on it for this long. Within this time, the kubelet tries
 * three times to start the container.
 */
const containerRetriesMs = 35_000;
/** How long a probe may be refused or unscheduled before the job replaces the worker instead. */
const probeSchedulingMs = 60_000;

/**
 * Finds a node that cannot run its worker. If the node's problem lasts for another `leftMs` milliseconds, the caller
 * should end the attempt with the returned `termination`.
 */
export function unfitNode(
  observed: Observed,
  members: readonly Pod[],
): { termination: Termination; leftMs: number } | undefined {
  const { status, nowMs, timeLeft } = observed;
  const unfit = (pod: Pod, { reason, message }: { reason: string; message: string }, worksOn: string | undefined) =>
    podTermination(pod, 'nodeUnfit', reason, `${message}; the same works on node ${worksOn}`, nowMs);

  const { symptom, worksOn, probes = [] } = compareNodes(observed) ?? {};
  const onNode = members.filter(({ spec }) => spec.nodeName === symptom?.node);
  const probed = onNode.find(({ metadata }) => metadata.name === symptom?.pod) ?? onNode.at(-1);
  if (symptom && probed && worksOn) return { termination: unfit(probed, symptom, worksOn), leftMs: 0 };

  for (const pod of members) {
    const stuck = stuckContainer(pod);
    // A configuration error means a missing Secret or ConfigMap, which is no fault of the node.
    if (stuck === undefined || stuck.reason === 'CreateContainerConfigError') continue;
    // A pod is on an avoided node only because no other node had room.
    if (status.avoidedNodes?.names.includes(pod.spec.nodeName!)) continue;
    // Look for a pod that has started on another node, as evidence that only this node is at fault. For an image pull
    // error, that pod must be from the same attempt. An older pod may have pulled its image before a registry outage.
    const others = members.filter((other) => other.spec.nodeName !== pod.spec.nodeName && hasRun(other));
    const witness = others.find((other) => !isPullError(stuck.reason) || attemptOf(other) === attemptOf(pod));
    if (witness === undefined) continue;
    const leftMs = timeLeft(`unfit ${pod.metadata.name}`, containerRetriesMs);
    return { termination: unfit(pod, stuck, witness.spec.nodeName), leftMs };
  }

  // If no probe can run, replace the worker instead, once per node. Its replacement prefers another node.
  const knowsAllNodes = observed.nodes !== undefined || observed.job?.hasSharedVolume === true;
  const hasNoOtherNode = knowsAllNodes && probes[0]?.node === undefined;
  const cannotProbe = !hasNoOtherNode && probes.some(({ pod }) => pod?.spec.nodeName === undefined);
  const waitsForService = hasTrained(status) && isSharedService(status.waiting?.for);
  if (!symptom || !probed || !cannotProbe || !waitsForService) return undefined;
  if (softAvoidedNodes(status, nowMs)?.names.includes(symptom.node)) return undefined;
  const termination = withoutBlame(podTermination(probed, 'podFailed', serviceUnavailable, symptom.message, nowMs));
  return { termination, leftMs: timeLeft('no probe', probeSchedulingMs) };
}
