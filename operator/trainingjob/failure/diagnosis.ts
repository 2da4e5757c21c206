/* Finds out what state a worker is in, why it has terminated, and which failure is the root cause. */

import { causeDistances, type FailureClass, failureClass, failureMessages } from '@hayate/crds/exit-codes.ts';
import { withoutQuotations } from '@hayate/crds/quotation.ts';
import type { Failure } from '@hayate/crds/trainingjob.ts';
import { credentialsRefused, serviceUnavailable } from '@hayate/crds/waiting.ts';
import { type StartupPlan, type TerminationMessage, terminationMessage } from '@hayate/crds/worker-report.ts';
import { hostnameLabel, type Pod, type Terminated } from '../../kube/core.ts';
import { workerContainer } from '../desired/labels.ts';
import {
  exceedsArgumentLimit,
  isPullError,
  isRejectedByNode,
  parseSchedulingFailure,
  withAdvice,
} from '../kubernetes-messages.ts';
import type { KubeletReason, PodFailureReason } from '../reasons.ts';
import { byName, firstRankOf, isRank, workerStatus } from '../worker-pod.ts';

/** Why a worker terminated, derived from its exit code or from the state of its pod. */
export type CauseClass =
  | FailureClass
  | 'podDeleted'
  | 'podFailed'
  | 'podRejected'
  | 'evicted'
  | 'deadlineExceeded'
  | 'exitCodeUnknown'
  | 'unresponsive'
  | 'unschedulable'
  | 'nodeUnfit'
  | 'stuck'
  | 'startupTimeout';

export interface Termination {
  class: CauseClass;
  rank: number;
  pod: string;
  node?: string | undefined;
  suspectedNode?: string | undefined;
  /** The types of the pod's conditions whose status is True. */
  podConditions?: readonly string[];
  container?: string | undefined;
  exitCode?: number;
  logTail?: string | undefined;
  reason: string;
  message: string;
  step?: number;
  startupPlan?: StartupPlan;
  timeMs: number;
}

/** If its cause lasts for another `leftMs`, the attempt ends with `termination`. */
export interface PendingFailure {
  termination: Termination;
  leftMs: number;
}

/** State of a pod's worker container. Sidecars are ignored. */
export type WorkerState =
  | { kind: 'waiting'; problem: string | undefined }
  | { kind: 'running'; ready: boolean }
  | { kind: 'succeeded' }
  | { kind: 'failed'; termination: Termination };

export function isUp(state: WorkerState): boolean {
  return state.kind === 'succeeded' || (state.kind === 'running' && state.ready);
}

/** Parses the worker's termination message. Returns undefined if it is missing or invalid. */
export function terminationMessageOf(pod: Pod): TerminationMessage | undefined {
  return parseMessage(workerStatus(pod)?.state?.terminated?.message);
}

/** Derives the state of a pod's worker. `nowMs` is used for failures without a timestamp. */
export function workerState(pod: Pod, nowMs: number): WorkerState {
  const status = workerStatus(pod);
  // Check `lastState` first: a container restart rule may have restarted the worker before the operator saw it exit.
  const terminated = status?.lastState?.terminated ?? status?.state?.terminated;
  if (terminated !== undefined) {
    if (terminated.exitCode === 0) return { kind: 'succeeded' };
    return { kind: 'failed', termination: withPodCause(pod, terminationOf(pod, terminated, nowMs)) };
  }
  if (pod.status?.phase === 'Succeeded') return { kind: 'succeeded' };
  if (pod.status?.phase === 'Failed') {
    const reason = (pod.status.reason as KubeletReason | undefined) ?? 'PodFailed';
    const message = pod.status.message ?? 'the pod failed without an exit code of its worker';
    const termination = podTermination(pod, 'podFailed', reason, message, nowMs);
    return { kind: 'failed', termination: withPodCause(pod, { ...termination, ...initFailureOf(pod) }) };
  }
  if (pod.metadata.deletionTimestamp !== undefined || disruptionOf(pod) !== undefined) {
    const termination = podTermination(
      pod,
      'podDeleted',
      'PodDeleted',
      'the pod was deleted while the job was running',
      nowMs,
    );
    return { kind: 'failed', termination: withPodCause(pod, termination) };
  }
  if (status?.state?.running !== undefined) return { kind: 'running', ready: status.ready === true };
  const stuck = stuckContainer(pod);
  if (stuck?.reason === 'InvalidImageName') {
    return { kind: 'failed', termination: podTermination(pod, 'configuration', stuck.reason, stuck.message, nowMs) };
  }
  return { kind: 'waiting', problem: waitingProblem(pod, stuck) };
}

/**
 * The maximum length of a log excerpt. The excerpt must fit in a Kubernetes event, together with the pod name, the
 * container name and the failure reason.
 */
const excerptLength = 700;

/** Matches the end of the line with a worker's final report, which has the prompts of its sample completions. */
const finalReportEnd = /"msg":"finished \d+ steps; /;

function logTailOf({ message = '' }: Terminated): string | undefined {
  const lines = message.split('\n').filter((line) => !finalReportEnd.test(line));
  return withoutQuotations(lines.join('\n')).trim().slice(-2048) || undefined;
}

/** Describes the init container that made the pod fail. Ignores sidecars, which the kubelet kills after a failure. */
function initFailureOf({ spec, status }: Pod) {
  const statuses = byName(status?.initContainerStatuses);
  for (const { name, restartPolicy } of spec.initContainers ?? []) {
    const terminated = statuses.get(name)?.state?.terminated;
    if (restartPolicy === 'Always' || terminated === undefined || terminated.exitCode === 0) continue;
    const logTail = logTailOf(terminated);
    const message = `init container ${name}: ${logTail?.slice(-excerptLength) ?? 'no output'}`;
    return { container: name, exitCode: terminated.exitCode, reason: terminated.reason || 'Error', message, logTail };
  }
  return undefined;
}

function terminationOf(pod: Pod, terminated: Terminated, nowMs: number): Termination {
  const reported = parseMessage(terminated.message);
  const finishedMs = Date.parse(terminated.finishedAt ?? '');
  const isTooLarge = exceedsArgumentLimit(terminated);
  const kind = isTooLarge ? 'configuration' : failureClass(terminated.exitCode);
  const logTail = reported === undefined ? logTailOf(terminated) : undefined;
  // If a signal stopped the worker, its log does not explain why, so omit the log. But if the text is only one line,
  // keep it, because it may be an explanation from the node rather than log output.
  const isUnrelated = (kind === 'killed' || kind === 'terminated') && logTail?.includes('\n') === true;
  const excerpt = isUnrelated ? undefined : logTail?.slice(-excerptLength);
  return {
    class: kind,
    rank: reported !== undefined && isRank(reported.rank) ? reported.rank : firstRankOf(pod),
    ...podDetails(pod),
    container: workerContainer(pod)?.name,
    exitCode: terminated.exitCode,
    logTail,
    reason: reported?.reason || terminated.reason || capitalised(kind),
    message: isTooLarge
      ? 'the environment variables exceed the limit of the kernel; shorten training.parameters or env of the container'
      : reported?.message || excerpt || failureMessages[kind],
    ...(reported?.step === undefined ? {} : { step: reported.step }),
    ...(reported?.startupPlan && { startupPlan: reported.startupPlan }),
    timeMs: Number.isNaN(finishedMs) ? nowMs : finishedMs,
  };
}

/** Termination of a worker that left no termination message. */
export function podTermination(
  pod: Pod,
  kind: CauseClass,
  reason: PodFailureReason,
  message: string,
  nowMs: number,
): Termination {
  return { class: kind, rank: firstRankOf(pod), ...podDetails(pod), reason, message, timeMs: nowMs };
}

/**
 * Records the node of a failure as merely suspected, because no other node has done better. The job never avoids a
 * suspected node. New pods only prefer other nodes, so that the next attempt has a node to compare with.
 */
export function withoutBlame({ node, ...termination }: Termination): Termination {
  return { ...termination, suspectedNode: node };
}

/** Blames the node of a failure, because the same has worked for `witness` on another node. */
export function unfitNode(termination: Termination, witness: Pod): Termination {
  const message = `${termination.message}; the same works on node ${witness.spec.nodeName}`;
  return { ...termination, class: 'nodeUnfit', message };
}

function podDetails({ metadata, spec, status }: Pod) {
  const podConditions = (status?.conditions ?? []).filter((c) => c.status === 'True').map(({ type }) => type);
  return { pod: metadata.name, node: spec.nodeName || undefined, podConditions };
}

/** Failure classes that show only that this worker or a peer was stopped from outside, but not why. */
const stoppedClasses: ReadonlySet<CauseClass> = new Set<CauseClass>([
  'terminated',
  'killed',
  'podDeleted',
  'podFailed',
  'peerLost',
  'allReduceTimeout',
  'networkFailed',
]);

/**
 * The pod conditions that indicate a disruption. Before an eviction or preemption, Kubernetes sets DisruptionTarget and
 * Kueue sets TerminationTarget. Kueue sets TerminatedByKueue on a pending pod whose assigned node is drained or lost.
 */
const disruptions: readonly string[] = ['DisruptionTarget', 'TerminationTarget', 'TerminatedByKueue'];

export function isDisruption({ type, status }: { type: string; status: string }): boolean {
  return disruptions.includes(type) && status === 'True';
}

function disruptionOf({ status }: Pod) {
  return status?.conditions?.find(isDisruption);
}

/**
 * If a worker was stopped from outside, looks for the specific cause in its pod's status. The pod may have exceeded its
 * deadline, or been evicted, preempted, or rejected by the kubelet. If the worker was not stopped from outside,
 * returns the termination unchanged.
 */
function withPodCause(pod: Pod, termination: Termination): Termination {
  if (!stoppedClasses.has(termination.class)) return termination;
  if (isPastDeadline(pod, termination)) {
    const message = 'the pod was active longer than activeDeadlineSeconds of workers.template';
    return { ...termination, class: 'deadlineExceeded', reason: 'DeadlineExceeded', message };
  }
  const disruption = disruptionOf(pod);
  if (disruption === undefined && !isRejectedByNode(pod)) {
    const { reason, message } = pod.status ?? {};
    const explained = reason
      ? { ...termination, reason, message: withAdvice(message || termination.message) }
      : termination;
    return isStoppedByDeletion(pod, termination) ? { ...explained, class: 'podDeleted' } : explained;
  }
  const reason = disruption?.reason ?? pod.status?.reason ?? 'Evicted';
  const message = disruption?.message ?? pod.status?.message ?? 'the pod was evicted from its node';
  return { ...termination, class: 'evicted', reason, message: withAdvice(message) };
}

/** Whether the pod's deletion stopped the worker. False if the worker was killed earlier, as by the OOM killer. */
function isStoppedByDeletion({ metadata }: Pod, { class: kind, reason, timeMs }: Termination): boolean {
  const deletedMs = Date.parse(metadata.deletionTimestamp ?? '') - (metadata.deletionGracePeriodSeconds ?? 0) * 1000;
  if (kind === 'terminated') return !Number.isNaN(deletedMs);
  return kind === 'killed' && reason !== 'OOMKilled' && deletedMs <= timeMs;
}

/**
 * Whether the pod exceeded `activeDeadlineSeconds`. The kubelet may be late to report `DeadlineExceeded`, so this
 * function also compares the pod's running time with the deadline.
 */
function isPastDeadline({ spec, status }: Pod, { timeMs }: Termination): boolean {
  const activeSeconds = (timeMs - Date.parse(status?.startTime ?? '')) / 1000;
  return status?.reason === 'DeadlineExceeded' || activeSeconds >= (spec.activeDeadlineSeconds ?? Infinity);
}

function parseMessage(text: string | undefined): TerminationMessage | undefined {
  if (text === undefined || text.length > 4096) return undefined;
  try {
    return terminationMessage.safeParse(JSON.parse(text)).data;
  } catch {
    return undefined;
  }
}

/** Container waiting reasons that require user intervention. */
const stuckReasons: ReadonlySet<string> = new Set([
  'ImagePullBackOff',
  'ErrImagePull',
  'InvalidImageName',
  'ErrImageNeverPull',
  'CreateContainerConfigError',
  'CreateContainerError',
]);

/** The first container (worker, init container or sidecar) that cannot start without user intervention. */
export function stuckContainer(pod: Pod) {
  return waitingContainers(pod).find(({ reason }) => stuckReasons.has(reason));
}

/** The containers that the kubelet has not started. The message of an init container names that container. */
function waitingContainers({ spec, status }: Pod) {
  const initContainers = byName(spec.initContainers);
  const containers = byName(spec.containers);
  return [...(status?.initContainerStatuses ?? []), ...(status?.containerStatuses ?? [])].flatMap(({ name, state }) => {
    if (state?.waiting === undefined) return [];
    const { reason = '', message = '' } = state.waiting;
    const init = initContainers.get(name);
    const { image = '' } = init ?? containers.get(name) ?? {};
    const subject = init ? `init container ${name}: ` : '';
    return { image, subject, reason: reason as KubeletReason, message: `${subject}${message}` };
  });
}

function waitingProblem(pod: Pod, stuck: ReturnType<typeof stuckContainer>): string | undefined {
  const unscheduled = pod.status?.conditions?.find((c) => c.type === 'PodScheduled' && c.status === 'False');
  if (unscheduled?.reason === 'Unschedulable') {
    const { message, blamesHostPorts, blamesVolume } = parseSchedulingFailure(unscheduled.message ?? 'no node fits');
    const node = pod.spec.nodeSelector?.[hostnameLabel];
    const problem = `Unschedulable: ${node ? `it is pinned to node ${node}: ` : ''}${message}`;
    // The scheduler's message covers all nodes, but a pinned pod can use only one node. So omit advice on GPUs, taints
    // or labels, which may concern only the other nodes.
    return node && !blamesHostPorts && !blamesVolume ? problem : withAdvice(problem, pod);
  }
  if (unscheduled?.reason !== undefined) return explained(unscheduled);
  if (stuck === undefined) return otherWaitingProblem(pod);
  if (!isPullError(stuck.reason)) return explained(stuck);
  // A kubelet alternates between ErrImagePull and ImagePullBackOff while it retries. Use one message for both reasons,
  // so that the job's status does not keep changing.
  return `ImagePullBackOff: ${stuck.subject}check that the image ${stuck.image} exists and that the nodes may pull it (imagePullSecrets)`;
}

function otherWaitingProblem(pod: Pod): string | undefined {
  const waiting = waitingContainers(pod).find(
    ({ reason }) => !['', 'ContainerCreating', 'PodInitializing'].includes(reason),
  );
  return waiting && explained(waiting);
}

function explained({ reason = '', message = '' }: { reason?: string; message?: string }): string {
  return message === '' ? reason : withAdvice(`${reason}: ${message}`);
}

/**
 * Extends {@link causeDistances} with the failure classes that only the operator detects. The lower the distance of a
 * class, the more likely it is the root cause.
 */
const distances: Readonly<Record<CauseClass, number>> = {
  ...causeDistances,
  // Deleting one pod makes all workers exit as `terminated`, so the deletion gets a lower distance than `terminated`.
  podDeleted: 0.5,
  exitCodeUnknown: 1,
  startupTimeout: 1,
  unresponsive: 1,
  unschedulable: 1,
  nodeUnfit: 1,
  stuck: 1,
  podFailed: 0,
  podRejected: 0,
  evicted: 0,
  deadlineExceeded: 0,
};

/** Whether a worker has failed by itself, as opposed to being stopped or losing a peer. */
export function isOwnFailure({ class: kind, exitCode }: Termination): boolean {
  return exitCode !== undefined && distances[kind] === 0 && kind !== 'evicted';
}

/** Whether a worker was moved or has exited because it could not start or reach a service, which may be down. */
export function mayBeOutage({ class: kind, reason }: Pick<Failure, 'class' | 'reason'>): boolean {
  return kind === 'stuck' || reason === serviceUnavailable;
}

/** Whether a worker has failed only because of a service or its credentials. The job waits for those to be repaired. */
export function isCausedByService(failure: Pick<Failure, 'class' | 'reason'>): boolean {
  return mayBeOutage(failure) || failure.reason === credentialsRefused;
}

/** If the workers have reported only lost peers, the operator waits this long for the root cause to appear. */
export const causeGraceMs = 3000;

/**
 * Selects the termination that is the root cause. Terminations are compared by failure class (see
 * {@link causeDistances}), then by finish time, then by rank.
 */
export function rootCause(terminations: readonly [Termination, ...Termination[]]): Termination {
  return terminations.toSorted(
    (a, b) => distances[a.class] - distances[b.class] || a.timeMs - b.timeMs || a.rank - b.rank,
  )[0]!;
}

/**
 * Failure classes in which a worker receives SIGTERM. All workers then stop after the same step, and rank 0 needs time
 * to save a checkpoint.
 */
const gracefulCauses: ReadonlySet<string> = new Set<CauseClass>([
  'terminated',
  'podDeleted',
  'podFailed',
  'evicted',
  'deadlineExceeded',
]);

export function isGracefulStop(failure: Failure): boolean {
  return gracefulCauses.has(failure.class);
}

/** Converts a class to a condition reason: `allReduceTimeout` → `AllReduceTimeout`. */
export function capitalised<Word extends string>(word: Word): Capitalize<Word> {
  return (word.charAt(0).toUpperCase() + word.slice(1)) as Capitalize<Word>;
}
