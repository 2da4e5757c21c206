import { linkDown } from '@hayate/crds/exit-codes.ts';
import type { Failure, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Pod } from '../../kube/core.ts';
import { conditionOf, hasTrained, runningChangedMs } from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import { schedulingFailureOf } from '../kubernetes-messages.ts';
import type { CauseClass, Termination } from './diagnosis.ts';

type AvoidedNodes = TrainingJobStatus['avoidedNodes'];

const avoidForMs = 3_600_000;

/** The restart reason if a job fits only on nodes that it avoids. The next attempt may use those nodes. */
export const avoidedNodesNeeded = 'AvoidedNodesNeeded';

/**
 * Whether a failure suggests a faulty node. All workers do the same computation, so if only one worker fails, its node
 * is suspect. Storage and data failures do not count, because workers differ in how they use storage and data. Such a
 * failure can therefore hit a single worker on a healthy node.
 */
function countsAgainstNode(failure: Failure): boolean {
  const isHang = failure.class === 'unresponsive' || failure.class === 'startupTimeout';
  return failure.node !== undefined && (isHang || isCrash(failure));
}

/**
 * Whether a container has failed without a known cause. Running out of memory is not the node's fault, so it is no
 * crash. Instead, the job retries with settings that use less memory, or with more workers.
 */
export function isCrash({ class: kind, reason }: Pick<Failure, 'class' | 'reason'>): boolean {
  return ['killed', 'unknown', 'podFailed'].includes(kind) && reason !== 'OOMKilled' && reason !== admissionError;
}

/** The kubelet's reason for rejecting a pod whose devices it cannot allocate. */
const admissionError = 'UnexpectedAdmissionError';

function isDeviceFault({ class: kind, reason }: Failure): boolean {
  const isDeviceClass = kind === 'deviceFailed' || kind === 'engineMissing' || kind === 'unschedulable';
  return isDeviceClass || kind === 'nodeUnfit' || reason === admissionError || reason === linkDown;
}

function recentFailures({ failures = [] }: TrainingJobStatus, nowMs: number): Failure[] {
  return failures.filter(({ time }) => nowMs - Date.parse(time) < avoidForMs);
}

/** Returns the nodes to avoid. A node is avoided if it had one device fault or two other failures in the last hour. */
export function nodesToAvoid({ spec }: Job, status: TrainingJobStatus, nowMs: number): AvoidedNodes {
  // With `nodeName`, pods bypass the scheduler. Avoid no node then, or the kubelet would reject the pods.
  if (spec.workers.template.spec?.['nodeName']) return undefined;
  const recent = recentFailures(status, nowMs);
  // If a container has also crashed alike on another node, where no worker did better, the job's spec is at fault.
  const isOfSpec = (a: Failure) =>
    recent.some((b) => b.suspectedNode !== undefined && b.suspectedNode !== a.node && isSameCrash(a, b));
  const suspects = recent.filter((failure) => countsAgainstNode(failure) && !isOfSpec(failure));
  const repeated = suspects.filter((a) => suspects.some((b) => a !== b && a.node === b.node));
  const names = new Set([...recent.filter(isDeviceFault), ...repeated].flatMap(({ node }) => node ?? []));
  if (names.size === 0) return undefined;
  return { names: [...names].sort(), required: conditionOf(status, 'Restarting')?.reason !== avoidedNodesNeeded };
}

function isSameCrash(a: Failure, b: Failure): boolean {
  return isCrash(a) && a.container === b.container && a.exitCode === b.exitCode && a.reason === b.reason;
}

const inconclusiveCauses: ReadonlySet<string> = new Set<CauseClass>([
  'startupTimeout',
  'storage',
  'noSpace',
  'dataUnavailable',
]);

/** The node of a failure that may not be the node's fault. */
export function suspectedNodeOf({ class: kind, node, suspectedNode }: Failure): string | undefined {
  return suspectedNode ?? (inconclusiveCauses.has(kind) ? node : undefined);
}

/**
 * Makes a pod prefer the nodes that are not suspected, so that the next attempt has something to compare. The pod may
 * still use a suspected node. The latest one is its last choice, because a long outage makes all nodes suspected.
 */
export function awayFromSuspects(pod: Pod, status: TrainingJobStatus, nowMs: number): Pod {
  const names = [...new Set(recentFailures(status, nowMs).flatMap((failure) => suspectedNodeOf(failure) ?? []))];
  if (names.length === 0) return pod;
  const steered = withAvoidedNodes(pod, { names, required: false });
  return names.length === 1 ? steered : withAvoidedNodes(steered, { names: names.slice(0, 1), required: false });
}

/** The failures that have moved a worker since the job last trained, newest first. */
export function movesSinceTraining(status: TrainingJobStatus): Failure[] {
  const stoppedMs = runningChangedMs(status);
  const isMove = ({ class: kind }: Failure) => kind === 'stuck' || kind === 'dataUnavailable';
  return (status.failures ?? []).filter((failure) => isMove(failure) && Date.parse(failure.time) >= stoppedMs);
}

/**
 * Whether to retry after a worker could not load its engine or open its GPU. A job that has trained always retries,
 * because its image has worked before. For a new job, a retry on another node shows whether the image or the node is at
 * fault. A new job retries once, and only if it already has a pod on another node.
 */
export function isNodeSuspect(cause: Termination, status: TrainingJobStatus, pods: readonly Pod[]): boolean {
  if (cause.class !== 'engineMissing') return false;
  if (hasTrained(status)) return true;
  if (status.failures?.[0]?.class === 'engineMissing') return false;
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

function withPreference(pod: Pod, matchFields: { key: string; operator: string; values: string[] }[]): Pod {
  const others = pod.spec.affinity?.nodeAffinity?.preferredDuringSchedulingIgnoredDuringExecution ?? [];
  const terms = [...others, { weight: 100, preference: { matchFields } }];
  return withNodeAffinity(pod, { preferredDuringSchedulingIgnoredDuringExecution: terms });
}

function withNodeAffinity(pod: Pod, fields: object): Pod {
  const nodeAffinity = { ...pod.spec.affinity?.nodeAffinity, ...fields };
  return { ...pod, spec: { ...pod.spec, affinity: { ...pod.spec.affinity, nodeAffinity } } };
}
