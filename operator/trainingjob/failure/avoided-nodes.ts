import { linkDown } from '@hayate/crds/exit-codes.ts';
import type { Failure, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Pod } from '../../kube/core.ts';
import { conditionOf } from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import { schedulingFailureOf } from '../kubernetes-messages.ts';
import type { CauseClass, Termination } from '../restart.ts';

type AvoidedNodes = TrainingJobStatus['avoidedNodes'];

const avoidForMs = 3_600_000;

/** The reason of a restart because the job fits only on avoided nodes. Avoiding them is then just a preference. */
export const avoidedNodesNeeded = 'AvoidedNodesNeeded';

/**
 * Whether a failure counts against its node. A failure counts only if the other workers did the same work without
 * failing. Storage and data failures never count, because ranks use those services differently or at different times.
 */
function countsAgainstNode({ class: kind, reason, node }: Failure): boolean {
  // Running out of memory is not the node's fault. The job gets a smaller plan or more workers instead.
  return node !== undefined && nodeAttributableCauses.has(kind) && reason !== 'OOMKilled';
}

const nodeAttributableCauses: ReadonlySet<string> = new Set<CauseClass>([
  'killed',
  'unknown',
  'podFailed',
  'unresponsive',
  'startupTimeout',
]);

function isDeviceFault({ class: kind, reason }: Failure): boolean {
  const isDeviceClass = kind === 'deviceFailed' || kind === 'engineMissing' || kind === 'unschedulable';
  return isDeviceClass || kind === 'nodeUnfit' || reason === 'UnexpectedAdmissionError' || reason === linkDown;
}

function recentFailures({ failures = [] }: TrainingJobStatus, nowMs: number): Failure[] {
  return failures.filter(({ time }) => nowMs - Date.parse(time) < avoidForMs);
}

/** Nodes for the next attempt to avoid: those with a device fault or two other failures in the last hour. */
export function nodesToAvoid({ spec }: Job, status: TrainingJobStatus, nowMs: number): AvoidedNodes {
  // A template with `nodeName` avoids no node: its pods bypass the scheduler, and the kubelet would reject them.
  if (spec.workers.template.spec?.['nodeName']) return undefined;
  const recent = recentFailures(status, nowMs);
  const suspects = recent.filter(countsAgainstNode);
  const repeated = suspects.filter((a) => suspects.some((b) => a !== b && a.node === b.node));
  const names = new Set([...recent.filter(isDeviceFault), ...repeated].flatMap(({ node }) => node ?? []));
  if (names.size === 0) return undefined;
  return { names: [...names].sort(), required: conditionOf(status, 'Restarting')?.reason !== avoidedNodesNeeded };
}

const inconclusiveCauses: ReadonlySet<string> = new Set<CauseClass>([
  'imageUnavailable',
  'storage',
  'noSpace',
  'dataUnavailable',
]);

/**
 * Nodes with a recent image, storage or data failure, which may or may not be the node's fault. New pods merely prefer
 * other nodes, so the job neither waits nor shrinks because of these nodes.
 */
export function doubtedNodes(status: TrainingJobStatus, nowMs: number): AvoidedNodes {
  const failures = recentFailures(status, nowMs).filter((each) => inconclusiveCauses.has(each.class));
  const names = [...new Set(failures.flatMap(({ node }) => node ?? []))];
  return names.length === 0 ? undefined : { names, required: false };
}

/**
 * Whether to retry on another node after `engineMissing`, to find out whether the image or the node is at fault. The
 * job retries once, and only if one of its pods is on another node.
 */
export function isNodeSuspect(cause: Termination, status: TrainingJobStatus, pods: readonly Pod[]): boolean {
  if (cause.class !== 'engineMissing' || status.failures?.[0]?.class === 'engineMissing') return false;
  return pods.some(({ spec }) => spec.nodeName !== undefined && spec.nodeName !== cause.node);
}

/** True if the attempt excludes nodes and a pod fits on none of the others. */
export function needsAvoidedNodes(avoided: AvoidedNodes, pods: readonly Pod[]): boolean {
  if (avoided?.required !== true) return false;
  // A nominated pod is unschedulable only until its preemption victims have terminated.
  if (pods.some(({ spec, status }) => spec.nodeName === undefined && status?.nominatedNodeName)) return false;
  // Ignore pods that only wait for their gang. They may fit, as when Kueue is still ungating the rest of the group.
  return pods.some((pod) => schedulingFailureOf(pod)?.blamesGang === false);
}

/**
 * How long an unschedulable job waits for busy nodes, instead of returning to a node with two recent device faults. On
 * a full cluster, the faulty node is the only free one, and returning to it would use up all restarts.
 */
export function capacityWaitMs(status: TrainingJobStatus, pods: readonly Pod[], nowMs: number): number {
  const isBusy = pods.some((pod) => schedulingFailureOf(pod)?.isContended);
  const [recurred] = recurredFaults(status, nowMs);
  return isBusy && recurred ? Date.parse(recurred.time) + avoidForMs - nowMs : 0;
}

/** The recent device faults that were followed by another on the same node, newest first. */
function recurredFaults(status: TrainingJobStatus, nowMs: number): Failure[] {
  const faults = recentFailures(status, nowMs).filter(isDeviceFault);
  return faults.filter((a) => faults.some((b) => b.attempt > a.attempt && b.node === a.node));
}

/** The nodes that the job does not use even if it fits nowhere else. */
export function nodesWithRecurringFaults(status: TrainingJobStatus, nowMs: number): string[] {
  return [...new Set(recurredFaults(status, nowMs).flatMap(({ node }) => node ?? []))].sort();
}

/**
 * Adds the avoided nodes to the pod's node affinity, as a requirement if `avoided.required`. A mere preference is weak,
 * because a faulty node is usually idle, and the scheduler favors idle nodes.
 */
export function withAvoidedNodes(pod: Pod, avoided: AvoidedNodes): Pod {
  if (avoided === undefined) return pod;
  // A field selector takes exactly one value.
  const matchFields = avoided.names.map((name) => ({ key: 'metadata.name', operator: 'NotIn', values: [name] }));
  if (!avoided.required) return withPreference(pod, matchFields);
  const terms = pod.spec.affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution?.nodeSelectorTerms;
  // Terms are ORed, so each must exclude the nodes.
  const nodeSelectorTerms = (terms ?? [{}]).map((term) => ({
    ...term,
    matchFields: [...(term.matchFields ?? []), ...matchFields],
  }));
  return withNodeAffinity(pod, { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms } });
}

export function withPreference(pod: Pod, matchFields: { key: string; operator: string; values: string[] }[]): Pod {
  const others = pod.spec.affinity?.nodeAffinity?.preferredDuringSchedulingIgnoredDuringExecution ?? [];
  const terms = [...others, { weight: 100, preference: { matchFields } }];
  return withNodeAffinity(pod, { preferredDuringSchedulingIgnoredDuringExecution: terms });
}

function withNodeAffinity(pod: Pod, fields: object): Pod {
  const nodeAffinity = { ...pod.spec.affinity?.nodeAffinity, ...fields };
  return { ...pod, spec: { ...pod.spec, affinity: { ...pod.spec.affinity, nodeAffinity } } };
}
