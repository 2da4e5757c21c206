import {
  causeDistances,
  classSentences,
  type FailureClass,
  failureClass,
  permanentClasses,
} from '@hayate/crds/exit-codes.ts';
import { timestamp } from '@hayate/crds/object-meta.ts';
import type { Failure, TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import {
  configVariable,
  labels,
  rankIn,
  type TerminationMessage,
  terminationMessage,
} from '@hayate/crds/worker-config.ts';
import type { Container, ContainerStatus, Pod, Terminated } from '../kube/core.ts';
import { withAdvice } from './advice.ts';
import { defaultWorkerName } from './desired/pod.ts';

/** Why a worker ended: by its exit code, or what the operator saw happen to its pod. */
type CauseClass =
  | FailureClass
  | 'podDeleted'
  | 'podFailed'
  | 'podRefused'
  | 'evicted'
  | 'exitCodeUnknown'
  | 'startupTimeout';

/** A worker that will not finish its work. */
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

/** State of the worker in a pod. Other containers of the pod do not count. */
export type WorkerState =
  | { kind: 'waiting'; problem: string | undefined }
  | { kind: 'running'; ready: boolean }
  | { kind: 'succeeded' }
  | { kind: 'failed'; termination: Termination };

/** True for a worker that trains or has finished. */
export function isUp(state: WorkerState): boolean {
  return state.kind === 'succeeded' || (state.kind === 'running' && state.ready);
}

/** Worker index of a pod, −1 when its label is not one. */
export function indexOf(pod: Pod): number {
  return labelNumber(pod, labels.workerIndex);
}

/** Attempt of a pod, −1 when its label is not one. */
export function attemptOf(pod: Pod): number {
  return labelNumber(pod, labels.attempt);
}

/** Rank of the first process in a pod, from the configuration that the pod was given; the pod's index if that cannot be read. */
export function firstRankOf(pod: Pod): number {
  const variables = pod.spec.containers.flatMap(({ env = [] }) => env);
  return rankIn(variables.find(({ name }) => name === configVariable)?.value ?? '') ?? indexOf(pod);
}

function labelNumber(pod: Pod, label: string): number {
  const text = pod.metadata.labels?.[label] ?? '';
  return /^\d{1,9}$/.test(text) ? Number(text) : -1;
}

/**
 * The worker's container is the one that was given a worker's configuration. It need not be the
 * first: a service mesh may put its proxy before it, and statuses come in any order.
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

/** What a worker that has ended left in its termination message; undefined where it left none that can be read. */
export function terminationMessageOf(pod: Pod): TerminationMessage | undefined {
  return parseMessage(workerStatus(pod)?.state?.terminated?.message);
}

/** Reads the state of a pod's worker. A failure without a time gets `nowMs`. */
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
    const termination = podTermination(pod, 'podDeleted', 'PodDeleted', 'the pod was deleted while the job ran', nowMs);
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
  const said = parseMessage(terminated.message);
  const finishedMs = Date.parse(terminated.finishedAt ?? '');
  const isTooLarge = terminated.exitCode === startFailed && tooLarge.test(terminated.message ?? '');
  const kind = isTooLarge ? 'configuration' : failureClass(terminated.exitCode);
  return {
    class: kind,
    rank: said !== undefined && said.rank >= 0 ? said.rank : firstRankOf(pod),
    pod: pod.metadata.name,
    exitCode: terminated.exitCode,
    reason: said?.reason || terminated.reason || capitalised(kind),
    message: isTooLarge
      ? 'the environment variables exceed the limit of the kernel; shorten training.parameters or env of the container'
      : said?.message || (terminated.message ?? '').slice(-1024).trim() || classSentences[kind],
    ...(said?.step === undefined ? {} : { step: said.step }),
    timeMs: Number.isNaN(finishedMs) ? nowMs : finishedMs,
  };
}

/** The termination of a worker that could not say itself why it ended. */
export function podTermination(
  pod: Pod,
  kind: CauseClass,
  reason: string,
  message: string,
  nowMs: number,
): Termination {
  return { class: kind, rank: firstRankOf(pod), pod: pod.metadata.name, reason, message, timeMs: nowMs };
}

/** Classes that name no cause: the worker or one of its peers was stopped from outside. */
const stoppedClasses: ReadonlySet<CauseClass> = new Set<CauseClass>([
  'terminated',
  'killed',
  'podDeleted',
  'podFailed',
  'peerLost',
  'allReduceTimeout',
]);

/** Kubernetes marks a pod that it evicts or preempts with the first condition, and Kueue with the second, before the worker is asked to end. */
const disruptions: readonly string[] = ['DisruptionTarget', 'TerminationTarget'];

function disruptionOf({ status }: Pod) {
  return status?.conditions?.find(({ type, status: holds }) => disruptions.includes(type) && holds === 'True');
}

/**
 * An eviction or preemption explains why a worker was stopped; so does a kubelet that finds no room for a scheduled pod and
 * says OutOfcpu, OutOfmemory and the like. A worker that ended for a reason of its own keeps that reason.
 */
function orEvicted(pod: Pod, termination: Termination): Termination {
  if (!stoppedClasses.has(termination.class)) return termination;
  const disruption = disruptionOf(pod);
  const noRoom = pod.status?.reason?.startsWith('OutOf') === true;
  if (disruption === undefined && !noRoom) return termination;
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

/** Reasons with which a container waits until somebody changes something. */
const stuckReasons: ReadonlySet<string> = new Set([
  'ImagePullBackOff',
  'ErrImagePull',
  'InvalidImageName',
  'ErrImageNeverPull',
  'CreateContainerConfigError',
  'CreateContainerError',
]);

/** The first container of a pod that waits until somebody changes something: the worker's, an init container or a sidecar. */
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
    return withAdvice(`SchedulingGated: ${unscheduled.message ?? 'a queue holds it back'}`);
  }
  if (stuck === undefined) return undefined;
  const { image, reason, message } = stuck;
  if (reason === 'CreateContainerConfigError') return withAdvice(`${reason}: ${message}`);
  if (reason !== 'ErrImagePull' && reason !== 'ImagePullBackOff') return reason;
  // A kubelet alternates between these two reasons while it retries. One message for both keeps the status from changing each time.
  return `ImagePullBackOff: check that the image ${image} exists and that the nodes may pull it (imagePullSecrets)`;
}

/** {@link causeDistances}, and the distances of failures that only the operator notices. */
const distances: Readonly<Record<CauseClass, number>> = {
  ...causeDistances,
  podDeleted: 1,
  exitCodeUnknown: 1,
  startupTimeout: 1,
  podFailed: 0,
  podRefused: 0,
  evicted: 0,
};

/** If workers report only lost peers, the operator waits this long for the report of the first cause. */
export const causeGraceMs = 3000;

export type FirstCause = { kind: 'known'; termination: Termination } | { kind: 'wait'; delayMs: number };

/**
 * Finds the worker that failed first: by its class (see {@link causeDistances}), then by its own clock, then by rank. If only lost peers
 * have been reported and `others` workers still run, says to wait for `leftMs`: the report of the cause may still come.
 */
export function firstCause(
  terminations: readonly [Termination, ...Termination[]],
  others: number,
  leftMs: number,
): FirstCause {
  const [termination] = terminations.toSorted(
    (a, b) => distances[a.class] - distances[b.class] || a.timeMs - b.timeMs || a.rank - b.rank,
  ) as [Termination, ...Termination[]];
  const worthwhile = termination.class === 'peerLost' && others > 0 && leftMs > 0;
  return worthwhile ? { kind: 'wait', delayMs: leftMs } : { kind: 'known', termination };
}

/** The job is not to blame for these causes, so the restarts that follow do not count towards `failurePolicy.maxRestarts`. */
const uncountedCauses: ReadonlySet<CauseClass> = new Set<CauseClass>(['evicted', 'exitCodeUnknown', 'noRoom']);

/** `counted`: the restart is one of `failurePolicy.maxRestarts`. */
export type Verdict =
  | { kind: 'restart'; counted: boolean; failures: Failure[]; delaySeconds: number; reason: string; message: string }
  | { kind: 'fail'; failures: Failure[]; reason: string; message: string };

/** Causes that begin with a SIGTERM: all workers then stop after the same step, and rank 0 needs time to save it. */
const politeCauses: ReadonlySet<string> = new Set<CauseClass>(['terminated', 'podDeleted', 'podFailed', 'evicted']);

/** After a failure, the other workers need about 4 s to notice it, agree on its cause and exit. */
const survivorsSeconds = 5;

/**
 * Grace period of a pod that is deleted when `last` is the newest failure; undefined = what its template says. In an
 * attempt that failed nobody has anything left to save, and a worker that hangs would use up the whole period.
 */
export function graceSeconds(pod: Pod, last: Failure | undefined): number | undefined {
  if (last === undefined || last.attempt !== attemptOf(pod) || politeCauses.has(last.class)) return undefined;
  return Math.min(survivorsSeconds, pod.spec.terminationGracePeriodSeconds ?? survivorsSeconds);
}

const historyLength = 10;

/** What a failed attempt leads to: another one after a delay, or the end. `failures` is the new history, newest first. */
export function judge(
  termination: Termination,
  attempt: number,
  history: readonly Failure[],
  restarts: number,
  policy: TrainingJobSpec['failurePolicy'],
): Verdict {
  const failures = [recordOf(termination, attempt), ...history].slice(0, historyLength);
  const reason = capitalised(termination.class);
  const message = describe(termination);
  const isPermanent = termination.class === 'podRefused' || permanentClasses.has(termination.class as FailureClass);
  if (isPermanent) return { kind: 'fail', failures, reason, message };
  const counted = !uncountedCauses.has(termination.class);
  if (counted && restarts >= policy.maxRestarts) {
    const used = policy.maxRestarts === 0 ? 'no restart is allowed' : `all ${policy.maxRestarts} restarts are used`;
    return { kind: 'fail', failures, reason: 'MaxRestartsReached', message: `${message}; ${used}` };
  }
  return { kind: 'restart', counted, failures, delaySeconds: delaySeconds(failures, policy.backoff), reason, message };
}

/** One sentence: which pod ended, its exit code, and its own message. */
function describe(termination: Termination): string {
  if (termination.class === 'podRefused') return `the API server refuses a pod: ${termination.message}`.slice(0, 1024);
  const code = termination.exitCode === undefined ? '' : ` (exit code ${termination.exitCode})`;
  return `${termination.pod} (rank ${termination.rank}) ended first${code}: ${termination.reason}: ${termination.message}`.slice(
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
 * Delay before the next attempt: initial · factor^(k−1) for the k-th failure in a row, at most maxSeconds. If an attempt ran for
 * resetAfterSeconds, the next failure is the first of a new row. All of this is computed from the history, so a restarted operator waits
 * just as long. An empty history counts as one failure.
 */
export function delaySeconds(
  newestFirst: readonly Failure[],
  backoff: TrainingJobSpec['failurePolicy']['backoff'],
): number {
  const delayOf = (row: number) => Math.min(backoff.maxSeconds, backoff.initialSeconds * backoff.factor ** (row - 1));
  let row = 0;
  let previousMs: number | undefined;
  for (const failure of newestFirst.toReversed()) {
    const timeMs = Date.parse(failure.time);
    const ranSeconds = previousMs === undefined ? 0 : (timeMs - previousMs) / 1000 - delayOf(row);
    row = previousMs === undefined || ranSeconds >= backoff.resetAfterSeconds ? 1 : row + 1;
    previousMs = timeMs;
  }
  return delayOf(Math.max(1, row));
}

/** `allReduceTimeout` → `AllReduceTimeout`, the form that condition reasons have. */
function capitalised(word: string): string {
  return word.charAt(0).toUpperCase() + word.slice(1);
}
