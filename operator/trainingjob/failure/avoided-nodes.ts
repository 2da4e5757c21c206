import { linkDown } from '@hayate/crds/exit-codes.ts';
import type { Failure, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Pod } from '../../kube/core.ts';
import { conditionOf } from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import { schedulingFailureOf } from '../kubernetes-messages.ts';
import type { CauseClass, Termination } from '../restart.ts';

type AvoidedNodes = TrainingJobStatus['avoidedNodes'];

const avoidForMs = 3_600_000;

/** The restart reason if a job fits only on nodes that it avoids. The next attempt may use those nodes. */
export const avoidedNodesNeeded = 'AvoidedNodesNeeded';

/**
 * Whether a failure suggests a faulty node. All workers do the same computation, so if only one worker fails, its node
 * is suspect. Storage and data failures do not count, because workers differ in how they use storage and data. Such a
 * failure can therefore hit a single worker on a healthy node.
 */
function countsAgainstNode({ class: kind, reason, node }: Failure): boolean {
  // Running out of memory is not the node's fault, so the node is not avoided. Instead, the job retries with settings
  // that use less memory, or with more workers.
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

/** Returns the nodes to avoid. A node is avoided if it had one device fault or two other failures in the last hour. */
export function nodesToAvoid({ spec }: Job, status: TrainingJobStatus, nowMs: number): AvoidedNodes {
  // With `nodeName`, pods bypass the scheduler. Avoid no node then, or the kubelet would reject the pods.
  if (spec.workers.template.spec?.['nodeName']) return undefined;
  const recent = recentFailures(status, nowMs);
  const suspects = recent.filter(countsAgainstNode);
  const repeated = suspects.filter((a) => suspects.some((b) => a !== b && a.node === b.node));
  const names = new Set([...recent.filter(isDeviceFault), ...repeated].flatMap(({ node }) => node ?? []));
  if (names.size === 0) return undefined;
  return { names: [...names].sort(), required: conditionOf(status, 'Restarting')?.reason !== avoidedNodesNeeded };
}

const inconclusiveCauses: ReadonlySet<string> = new Set<CauseClass>([
  'startupTimeout',
  'storage',
  'noSpace',
  'dataUnavailable',
]);

/**
 * Returns the nodes with a recent failure that may not be the node's fault. New pods prefer other nodes but may still
 * use these nodes, so the job never waits or shrinks to avoid them.
 */
export function softAvoidedNodes(status: TrainingJobStatus, nowMs: number): AvoidedNodes {
  const doubtfulNode = ({ class: kind, node, suspectedNode }: Failure) =>
    suspectedNode ?? (inconclusiveCauses.has(kind) ? node : undefined);
  const names = [...new Set(recentFailures(status, nowMs).flatMap((failure) => doubtfulNode(failure) ?? []))];
  return names.length === 0 ? undefined : { names, required: false };
}

/**
 * Whether to retry on another node after a worker could not load its engine. The retry shows whether the image or the
 * node is at fault. The job retries once, and only if it already has a pod on another node.
 */
export function isNodeSuspect(cause: Termination, status: TrainingJobStatus, pods: readonly Pod[]): boolean {
  if (cause.class !== 'engineMissing' || status.failures?.[0]?.class === 'engineMissing') return false;
  return pods.some(({ spec }) => spec.nodeName !== undefined && spec.nodeName !== cause.node);
}

/** Whether the attempt is barred from the `avoided` nodes, and one of its pods fits on no other node. */
export function needsAvoidedNodes(avoided: AvoidedNodes, pods: readonly Pod[]): boolean {
  if (avoided?.required !== true) return false;
  // A pod with a nominated node will be scheduled as soon as the pods that it preempts have terminated.
  if (pods.some(({ spec, status }) => spec.nodeName === undefined && status?.nominatedNodeName)) return false;
  // Ignore a pod that is unschedulable only because gang scheduling makes it wait for the job's other pods. That pod
  // may fit on a node once Kueue has removed the scheduling gates of all pods.
  return pods.some((pod) => schedulingFailureOf(pod)?.blamesGang === false);
}

/**
 * If a node has had two recent device faults, an unschedulable job does not return to that node at once. The job first
 * waits for a busy node to become free, and this function returns how long. On a full cluster, the faulty node is often
 * the only free node. Without the wait, the job would fail there again and again, and use up its restarts.
 */
export function capacityWaitMs(status: TrainingJobStatus, pods: readonly Pod[], nowMs: number): number {
  const isBusy = pods.some((pod) => schedulingFailureOf(pod)?.isContended);
  const [recurred] = recurredFaults(status, nowMs);
  return isBusy && recurred ? Date.parse(recurred.time) + avoidForMs - nowMs : 0;
}

/** Returns the recent device faults that were followed by another device fault on the same node, newest first. */
function recurredFaults(status: TrainingJobStatus, nowMs: number): Failure[] {
  const faults = recentFailures(status, nowMs).filter(isDeviceFault);
  return faults.filter((a) => faults.some((b) => b.attempt > a.attempt && b.node === a.node));
}

/** Returns the nodes with repeated recent device faults. The job avoids them even if it fits nowhere else. */
export function nodesWithRecurringFaults(status: TrainingJobStatus, nowMs: number): string[] {
  return [...new Set(recurredFaults(status, nowMs).flatMap(({ node }) => node ?? []))].sort();
}

/**
 * Adds a node affinity that keeps the pod off the avoided nodes. The affinity is required if `avoided.required` is set,
 * and preferred otherwise. A preferred affinity is often outweighed: a faulty node tends to be idle, and the scheduler
 * favors idle nodes.
 */
export function withAvoidedNodes(pod: Pod, avoided: AvoidedNodes): Pod {
  if (avoided === undefined) return pod;
  // Add one requirement per node, because a `matchFields` requirement accepts only one value.
  const matchFields = avoided.names.map((name) => ({ key: 'metadata.name', operator: 'NotIn', values: [name] }));
  if (!avoided.required) return withPreference(pod, matchFields);
  const terms = pod.spec.affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution?.nodeSelectorTerms;
  // A node needs to match only one selector term, so every term must exclude the avoided nodes.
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
