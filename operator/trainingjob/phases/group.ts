import { podAttemptOf } from '@hayate/crds/recovery.ts';
import type { Pod } from '../../kube/core.ts';
import { claimProblem } from '../desired/checkpoint-volume.ts';
import type { Job } from '../desired/labels.ts';
import { podName } from '../desired/pod.ts';
import type { Observed } from '../observe.ts';
import { indexOf, type Termination, type WorkerState, workerState } from '../restart.ts';
import type { Member } from '../startup.ts';
import { isMember, removedAfterTraining } from '../status/status.ts';

/** The workers of the running attempt. */
export interface Group {
  members: readonly Member[];
  /** Indices of workers that lack a pod and have not finished. */
  missing: readonly number[];
  /** True once all pods have existed at the same time. After that, a missing pod is a lost worker. */
  wasComplete: boolean;
  /** Failed or lost workers, in no particular order. */
  terminations: readonly Termination[];
}

export function groupOf(observed: Observed, job: Job): Group {
  const { status, pods, nowMs } = observed;
  const attempt = status.attempt ?? 0;
  const { replicas: size, processesPerWorker } = job.spec.workers;
  const members = pods
    .filter((pod) => isMember(pod, status, size))
    .map((pod) => ({ pod, state: withClaimProblem(workerState(pod, nowMs), pod, observed) }));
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

function withClaimProblem(state: WorkerState, pod: Pod, { otherPods }: Observed): WorkerState {
  if (state.kind !== 'waiting' || state.problem !== undefined) return state;
  return { kind: 'waiting', problem: claimProblem(pod, otherPods) };
}

/**
 * Termination of a worker whose pod was deleted before its exit code was observed. `mayHaveFinished` is true if all
 * other workers succeeded; workers finish together, so this one probably did too.
 */
function terminationOfLost(pod: string, rank: number, mayHaveFinished: boolean, timeMs: number): Termination {
  if (!mayHaveFinished) {
    return { class: 'podDeleted', rank, pod, reason: 'PodDeleted', message: 'the pod is gone', timeMs };
  }
  const message =
    'the pod was removed before its exit code was read; if training had finished, the next attempt recovers its result';
  return { class: 'exitCodeUnknown', rank, pod, reason: 'ExitCodeUnknown', message, timeMs };
}
