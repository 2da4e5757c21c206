import { podAttemptOf } from '@hayate/crds/recovery.ts';
import { hostnameLabel, type Pod } from '../../kube/core.ts';
import { claimProblem } from '../desired/checkpoint-volume.ts';
import { type Job, workerContainer } from '../desired/labels.ts';
import { podName } from '../desired/pod.ts';
import { stuckContainer, type Termination, type WorkerState, workerState } from '../failure/diagnosis.ts';
import { isPullError, schedulingFailureOf, volumeAdvice, withoutPreemption } from '../kubernetes-messages.ts';
import type { Observed } from '../observe.ts';
import { strandedClaimOf } from '../placement/volumes.ts';
import type { Member } from '../startup.ts';
import { describeMissingNodes } from '../status/lost-nodes.ts';
import { isMember, removedAfterTraining } from '../status/status.ts';
import { attemptOf, indexOf } from '../worker-pod.ts';

export interface Group {
  members: readonly Member[];
  /** Indices of workers that lack a pod and have not finished. */
  missing: readonly number[];
  /** True once all pods have existed at the same time. After that, a missing pod is a lost worker. */
  wasComplete: boolean;
  /** Failed or lost workers, in no particular order. */
  terminations: readonly Termination[];
}

/** @param imageAdvice what the user can do if the job's image cannot be pulled */
export function groupOf(observed: Observed, job: Job, imageAdvice: string | undefined): Group {
  const { status, pods, nowMs } = observed;
  const attempt = status.attempt ?? 0;
  const { replicas: size, processesPerWorker } = job.spec.workers;
  // A tenant can create any number of pods with a worker's labels, but only one of them can have the worker's name.
  const isWorker = (pod: Pod) => pod.metadata.name === podName(job, indexOf(pod), attemptOf(pod));
  const memberPods = pods.filter((pod) => isMember(pod, status, size) && isWorker(pod));
  // The status shows only the first unschedulable pod, and the search for a cause examines every node.
  const unschedulable = memberPods.find(schedulingFailureOf);
  const members = memberPods.map((pod) => {
    const state = withImageAdvice(workerState(pod, nowMs), pod, imageAdvice);
    const cause = pod === unschedulable ? schedulingProblem(pod, observed) : undefined;
    return { pod, state: explained(state, pod, cause, observed, job) };
  });
  const present = new Set([...members.map(({ pod }) => indexOf(pod)), ...removedAfterTraining(observed, job)]);
  const missing = Array.from({ length: size }, (_, index) => index).filter((index) => !present.has(index));
  const wasComplete = status.workers !== undefined && status.workers.created >= size;
  const mayHaveFinished = members.every(({ state }) => state.kind === 'succeeded');
  const lost = missing.flatMap((index) => {
    const created = podAttemptOf(status, index);
    if (!wasComplete && created === attempt) return [];
    return terminationOfLost(podName(job, index, created), index * processesPerWorker, mayHaveFinished, nowMs);
  });
  const failed = members.flatMap(({ state }) => (state.kind === 'failed' ? [state.termination] : []));
  return { members, missing, wasComplete, terminations: [...failed, ...lost] };
}

export function survivorsOf({ status }: Observed, { members }: Group): Member[] {
  return members.filter(({ pod }) => attemptOf(pod) !== status.attempt);
}

function withImageAdvice(state: WorkerState, pod: Pod, advice: string | undefined): WorkerState {
  if (state.kind !== 'waiting' || advice === undefined) return state;
  const stuck = stuckContainer(pod);
  const isUnavailable = isPullError(stuck?.reason) && stuck?.image === workerContainer(pod)?.image;
  return isUnavailable ? { kind: 'waiting', problem: `${state.problem}; ${advice}` } : state;
}

/** If the worker is waiting, adds a cause that its pod does not report, such as a lost node or a volume in use. */
function explained(state: WorkerState, pod: Pod, cause: string | undefined, observed: Observed, job: Job): WorkerState {
  if (state.kind !== 'waiting') return state;
  const problem = cause ?? state.problem ?? claimProblem(pod, job.spec.checkpoint, observed.otherPods);
  return { kind: 'waiting', problem };
}

/** If a lost node or an unreachable volume makes the pod unschedulable, adds that cause to the scheduler's message. */
function schedulingProblem(pod: Pod, observed: Observed): string | undefined {
  const failure = schedulingFailureOf(pod);
  if (failure === undefined) return undefined;
  const missing = describeMissingNodes(observed);
  const stranded = strandedClaimOf(pod, observed);
  const isExplained = failure.blamesVolume || pod.spec.nodeSelector?.[hostnameLabel] !== undefined;
  if (stranded === undefined && (missing.length === 0 || isExplained)) return undefined;
  const advice = stranded === undefined ? 'the job needs another node' : volumeAdvice([stranded]);
  return [`Unschedulable: ${withoutPreemption(failure.message)}`, ...missing, advice].join('; ');
}

/**
 * Describes a worker whose pod was deleted before its exit code was observed. `mayHaveFinished` is true if all other
 * workers succeeded. Workers finish together, so the deleted worker then probably succeeded too.
 */
function terminationOfLost(pod: string, rank: number, mayHaveFinished: boolean, timeMs: number): Termination {
  if (!mayHaveFinished) {
    return { class: 'podDeleted', rank, pod, reason: 'PodDeleted', message: 'the pod is gone', timeMs };
  }
  const message =
    'the pod was removed before its exit code was read; if training had finished, the next attempt recovers its result';
  return { class: 'exitCodeUnknown', rank, pod, reason: 'ExitCodeUnknown', message, timeMs };
}
