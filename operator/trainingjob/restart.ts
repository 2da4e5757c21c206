import {
  causeDistances,
  type FailureClass,
  failureClass,
  failureMessages,
  permanentClasses,
} from '@hayate/crds/exit-codes.ts';
import { timestamp } from '@hayate/crds/object-meta.ts';
import type { Failure, TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import {
  configVariable,
  labels,
  parseRank,
  type TerminationMessage,
  terminationMessage,
} from '@hayate/crds/worker-config.ts';
import type { Container, ContainerStatus, Pod, Terminated } from '../kube/core.ts';
import { withAdvice } from './advice.ts';
import { defaultWorkerName } from './desired/pod.ts';

/** Why a worker terminated, derived from its exit code or from the state of its pod. */
type CauseClass =
  | FailureClass
  | 'podDeleted'
  | 'podFailed'
  | 'podRejected'
  | 'evicted'
  | 'exitCodeUnknown'
  | 'startupTimeout';

/** An unsuccessful worker termination. */
export interface Termination {
  class: CauseClass;
  rank: number;
  pod: string;
  exitCode?: number;
  reason: string;
  message: string;
  step?: number;
  timeMs: number;
}

/** State of a pod's worker container. Sidecars are ignored. */
export type WorkerState =
  | { kind: 'waiting'; problem: string | undefined }
  | { kind: 'running'; ready: boolean }
  | { kind: 'succeeded' }
  | { kind: 'failed'; termination: Termination };

/** True if the worker is ready or has succeeded. */
export function isUp(state: WorkerState): boolean {
  return state.kind === 'succeeded' || (state.kind === 'running' && state.ready);
}

/** Worker index of a pod, or −1 if its label is invalid. */
export function indexOf(pod: Pod): number {
  return labelNumber(pod, labels.workerIndex);
}

/** Attempt of a pod, or −1 if its label is invalid. */
export function attemptOf(pod: Pod): number {
  return labelNumber(pod, labels.attempt);
}

/** Rank of a pod's first process, read from its worker config. Falls back to the worker index. */
export function firstRankOf(pod: Pod): number {
  const variables = pod.spec.containers.flatMap(({ env = [] }) => env);
  return parseRank(variables.find(({ name }) => name === configVariable)?.value ?? '') ?? indexOf(pod);
}

function labelNumber(pod: Pod, label: string): number {
  const text = pod.metadata.labels?.[label] ?? '';
  return /^\d{1,9}$/.test(text) ? Number(text) : -1;
}

/**
 * Finds the worker container by its config variable. It is not always first: a service mesh may inject a proxy before
 * it, and container statuses are unordered.
 */
function workerContainer({ spec }: Pod): Container | undefined {
  return (
    spec.containers.find(({ env }) => env?.some((variable) => variable.name === configVariable)) ??
    spec.containers.find(({ name }) => name === defaultWorkerName) ??
    spec.containers[0]
  );
}

function workerStatus(pod: Pod): ContainerStatus | undefined {
  const worker = workerContainer(pod);
  return pod.status?.containerStatuses?.find(({ name }) => name === worker?.name);
}

/** Parses the worker's termination message. Returns undefined if it is missing or invalid. */
export function terminationMessageOf(pod: Pod): TerminationMessage | undefined {
  return parseMessage(workerStatus(pod)?.state?.terminated?.message);
}

/** Derives the state of a pod's worker. `nowMs` is used for failures without a timestamp. */
export function workerState(pod: Pod, nowMs: number): WorkerState {
  const status = workerStatus(pod);
  const terminated = status?.state?.terminated;
  if (terminated !== undefined) {
    if (terminated.exitCode === 0) return { kind: 'succeeded' };
    return { kind: 'failed', termination: orEvicted(pod, terminationOf(pod, terminated, nowMs)) };
  }
  if (pod.status?.phase === 'Succeeded') return { kind: 'succeeded' };
  if (pod.status?.phase === 'Failed') {
    const reason = pod.status.reason ?? 'PodFailed';
    const message = pod.status.message ?? 'the pod failed without an exit code of its worker';
    return { kind: 'failed', termination: orEvicted(pod, podTermination(pod, 'podFailed', reason, message, nowMs)) };
  }
  if (pod.metadata.deletionTimestamp !== undefined || disruptionOf(pod) !== undefined) {
    const termination = podTermination(
      pod,
      'podDeleted',
      'PodDeleted',
      'the pod was deleted while the job was running',
      nowMs,
    );
    return { kind: 'failed', termination: orEvicted(pod, termination) };
  }
  if (status?.state?.running !== undefined) return { kind: 'running', ready: status.ready === true };
  const stuck = stuckContainer(pod);
  if (stuck?.reason === 'InvalidImageName') {
    return { kind: 'failed', termination: podTermination(pod, 'configuration', stuck.reason, stuck.message, nowMs) };
  }
  return { kind: 'waiting', problem: waitingProblem(pod, stuck) };
}

/** How container runtimes report arguments and environment variables that exceed the kernel's limit. */
const tooLarge = /argument list too long|E2BIG/;
/** Exit code that kubelets report for a container that could not be started. */
const startFailed = 128;

function terminationOf(pod: Pod, terminated: Terminated, nowMs: number): Termination {
  const reported = parseMessage(terminated.message);
  const finishedMs = Date.parse(terminated.finishedAt ?? '');
  const isTooLarge = terminated.exitCode === startFailed && tooLarge.test(terminated.message ?? '');
  const kind = isTooLarge ? 'configuration' : failureClass(terminated.exitCode);
  return {
    class: kind,
    rank: reported !== undefined && reported.rank >= 0 ? reported.rank : firstRankOf(pod),
    pod: pod.metadata.name,
    exitCode: terminated.exitCode,
    reason: reported?.reason || terminated.reason || capitalised(kind),
    message: isTooLarge
      ? 'the environment variables exceed the limit of the kernel; shorten training.parameters or env of the container'
      : reported?.message || (terminated.message ?? '').slice(-1024).trim() || failureMessages[kind],
    ...(reported?.step === undefined ? {} : { step: reported.step }),
    timeMs: Number.isNaN(finishedMs) ? nowMs : finishedMs,
  };
}

/** Termination of a worker that left no termination message. */
export function podTermination(
  pod: Pod,
  kind: CauseClass,
  reason: string,
  message: string,
  nowMs: number,
): Termination {
  return { class: kind, rank: firstRankOf(pod), pod: pod.metadata.name, reason, message, timeMs: nowMs };
}

/** Classes that only indicate that the worker or a peer was stopped externally. */
const stoppedClasses: ReadonlySet<CauseClass> = new Set<CauseClass>([
  'terminated',
  'killed',
  'podDeleted',
  'podFailed',
  'peerLost',
  'allReduceTimeout',
]);

/** Pod conditions that Kubernetes and Kueue, respectively, set before they evict or preempt a pod. */
const disruptions: readonly string[] = ['DisruptionTarget', 'TerminationTarget'];

function disruptionOf({ status }: Pod) {
  return status?.conditions?.find(({ type, status: holds }) => disruptions.includes(type) && holds === 'True');
}

/**
 * Reclassifies an externally stopped worker as evicted if its pod was evicted, preempted, or rejected by the kubelet
 * (OutOfcpu, OutOfmemory and so on). A worker that failed by itself keeps its class.
 */
function orEvicted(pod: Pod, termination: Termination): Termination {
  if (!stoppedClasses.has(termination.class)) return termination;
  const disruption = disruptionOf(pod);
  const noCapacity = pod.status?.reason?.startsWith('OutOf') === true;
  if (disruption === undefined && !noCapacity) return termination;
  const reason = disruption?.reason ?? pod.status?.reason ?? 'Evicted';
  const message = disruption?.message ?? pod.status?.message ?? 'the pod was evicted from its node';
  return { ...termination, class: 'evicted', reason, message };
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
export function stuckContainer({ spec, status }: Pod): { image: string; reason: string; message: string } | undefined {
  for (const { name, state } of [...(status?.initContainerStatuses ?? []), ...(status?.containerStatuses ?? [])]) {
    const { reason = '', message = '' } = state?.waiting ?? {};
    if (!stuckReasons.has(reason)) continue;
    const container = [...(spec.initContainers ?? []), ...spec.containers].find((one) => one.name === name);
    return { image: container?.image ?? '', reason, message };
  }
  return undefined;
}

function waitingProblem(pod: Pod, stuck: ReturnType<typeof stuckContainer>): string | undefined {
  const unscheduled = pod.status?.conditions?.find((c) => c.type === 'PodScheduled' && c.status === 'False');
  if (unscheduled?.reason === 'Unschedulable') {
    return withAdvice(`Unschedulable: ${unscheduled.message ?? 'no node fits'}`);
  }
  if (unscheduled?.reason === 'SchedulingGated') {
    return withAdvice(`SchedulingGated: ${unscheduled.message ?? 'waiting for queue admission'}`);
  }
  if (stuck === undefined) return undefined;
  const { image, reason, message } = stuck;
  if (reason === 'CreateContainerConfigError') return withAdvice(`${reason}: ${message}`);
  if (reason !== 'ErrImagePull' && reason !== 'ImagePullBackOff') return reason;
  // A kubelet alternates between these two reasons while it retries. One message for both keeps the status from
  // changing each time.
  return `ImagePullBackOff: check that the image ${image} exists and that the nodes may pull it (imagePullSecrets)`;
}

/** {@link causeDistances}, extended with the classes that only the operator detects. */
const distances: Readonly<Record<CauseClass, number>> = {
  ...causeDistances,
  podDeleted: 1,
  exitCodeUnknown: 1,
  startupTimeout: 1,
  podFailed: 0,
  podRejected: 0,
  evicted: 0,
};

/** Time to wait for the root cause if workers have reported only lost peers. */
export const causeGraceMs = 3000;

export type RootCause = { kind: 'known'; termination: Termination } | { kind: 'wait'; delayMs: number };

/**
 * Selects the root cause by class (see {@link causeDistances}), then by finish time, then by rank. If only lost peers
 * are known and `others` workers are still running, asks the caller to wait `leftMs` for the actual cause.
 */
export function rootCause(
  terminations: readonly [Termination, ...Termination[]],
  others: number,
  leftMs: number,
): RootCause {
  const [termination] = terminations.toSorted(
    (a, b) => distances[a.class] - distances[b.class] || a.timeMs - b.timeMs || a.rank - b.rank,
  ) as [Termination, ...Termination[]];
  const shouldWait = termination.class === 'peerLost' && others > 0 && leftMs > 0;
  return shouldWait ? { kind: 'wait', delayMs: leftMs } : { kind: 'known', termination };
}

/** These causes are external to the job, so their restarts do not count toward `failurePolicy.maxRestarts`. */
const uncountedCauses: ReadonlySet<CauseClass> = new Set<CauseClass>(['evicted', 'exitCodeUnknown', 'noSpace']);

/** `counted` is true if the restart counts toward `failurePolicy.maxRestarts`. */
export type RestartDecision =
  | { kind: 'restart'; counted: boolean; failures: Failure[]; delaySeconds: number; reason: string; message: string }
  | { kind: 'fail'; failures: Failure[]; reason: string; message: string };

/**
 * Failure causes that start with SIGTERM. All workers stop after the same step, and rank 0 needs time to save a
 * checkpoint.
 */
const gracefulCauses: ReadonlySet<string> = new Set<CauseClass>(['terminated', 'podDeleted', 'podFailed', 'evicted']);

/** After a failure, the other workers need about 4 s to notice it, agree on its cause and exit. */
const survivorGraceSeconds = 5;

/**
 * Grace period for deleting a pod, given the latest failure. Undefined means the template's value. The period is
 * shortened after a crash, because there is no checkpoint to save and a hung worker would delay the restart.
 */
export function graceSeconds(pod: Pod, last: Failure | undefined): number | undefined {
  if (last === undefined || last.attempt !== attemptOf(pod) || gracefulCauses.has(last.class)) return undefined;
  return Math.min(survivorGraceSeconds, pod.spec.terminationGracePeriodSeconds ?? survivorGraceSeconds);
}

const historyLength = 10;

/** Decides whether a failed attempt restarts or fails the job. `failures` is the updated history, newest first. */
export function decideRestart(
  termination: Termination,
  attempt: number,
  history: readonly Failure[],
  restarts: number,
  policy: TrainingJobSpec['failurePolicy'],
): RestartDecision {
  const failures = [recordOf(termination, attempt), ...history].slice(0, historyLength);
  const reason = capitalised(termination.class);
  const message = describe(termination);
  const isPermanent = termination.class === 'podRejected' || permanentClasses.has(termination.class as FailureClass);
  if (isPermanent) return { kind: 'fail', failures, reason, message };
  if (isRecurringDataError(failures)) {
    return { kind: 'fail', failures, reason, message: `${message}; the previous attempt failed in the same step` };
  }
  const counted = !uncountedCauses.has(termination.class);
  if (counted && restarts >= policy.maxRestarts) {
    const used =
      policy.maxRestarts === 0
        ? 'failurePolicy.maxRestarts is 0'
        : `failurePolicy.maxRestarts (${policy.maxRestarts}) is reached`;
    return { kind: 'fail', failures, reason: 'MaxRestartsReached', message: `${message}; ${used}` };
  }
  return { kind: 'restart', counted, failures, delaySeconds: delaySeconds(failures, policy.backoff), reason, message };
}

/** An error of the program's `data` is taken to be transient until two consecutive attempts fail in the same step. */
function isRecurringDataError([last, previous]: readonly Failure[]): boolean {
  if (last?.class !== 'dataFailed' || previous?.class !== 'dataFailed') return false;
  return previous.attempt === last.attempt - 1 && previous.step === last.step;
}

/** Formats a termination: pod, exit code and the worker's message. */
function describe(termination: Termination): string {
  if (termination.class === 'podRejected')
    return `the API server rejected a pod: ${termination.message}`.slice(0, 1024);
  const code = termination.exitCode === undefined ? '' : ` (exit code ${termination.exitCode})`;
  return `${termination.pod} (rank ${termination.rank}) failed first${code}: ${termination.reason}: ${termination.message}`.slice(
    0,
    1024,
  );
}

function recordOf(termination: Termination, attempt: number): Failure {
  return {
    attempt,
    class: termination.class,
    rank: termination.rank,
    pod: termination.pod,
    ...(termination.exitCode === undefined ? {} : { exitCode: termination.exitCode }),
    reason: termination.reason.slice(0, 256),
    message: termination.message.slice(0, 1024),
    ...(termination.step === undefined ? {} : { step: termination.step }),
    time: timestamp(termination.timeMs),
  };
}

/**
 * Backoff before the next attempt: initialSeconds · factor^(k−1) for the k-th consecutive failure, capped at
 * maxSeconds. k resets after an attempt has run for resetAfterSeconds. The delay depends only on the history, so it
 * survives operator restarts. An empty history counts as one failure.
 */
export function delaySeconds(
  newestFirst: readonly Failure[],
  backoff: TrainingJobSpec['failurePolicy']['backoff'],
): number {
  const delayOf = (streak: number) =>
    Math.min(backoff.maxSeconds, backoff.initialSeconds * backoff.factor ** (streak - 1));
  let streak = 0;
  let previousMs: number | undefined;
  for (const failure of newestFirst.toReversed()) {
    const timeMs = Date.parse(failure.time);
    const ranSeconds = previousMs === undefined ? 0 : (timeMs - previousMs) / 1000 - delayOf(streak);
    streak = previousMs === undefined || ranSeconds >= backoff.resetAfterSeconds ? 1 : streak + 1;
    previousMs = timeMs;
  }
  return delayOf(Math.max(1, streak));
}

/** Converts a class to a condition reason: `allReduceTimeout` → `AllReduceTimeout`. */
function capitalised(word: string): string {
  return word.charAt(0).toUpperCase() + word.slice(1);
}
