import { publishedPort } from '@hayate/crds/host-ports.ts';
import type { Replacement } from '@hayate/crds/recovery.ts';
import type { Pod } from '../../kube/core.ts';
import type { Job } from '../desired/labels.ts';
import type { Observed } from '../observe.ts';
import { isRecovering, replacedIn } from '../recovery.ts';
import { isOnLostNode } from '../removal.ts';
import { attemptOf, indexOf, podTermination, type Termination } from '../restart.ts';
import { hasCurrentConfig } from '../spec-change.ts';
import type { Group } from './group.ts';

/** Time for a worker to exit or become ready, and for its kubelet to report that. */
const kubeletDelayMs = 10_000;

function survivorsOf({ status }: Observed, { members }: Group) {
  return members.filter(({ pod }) => attemptOf(pod) !== status.attempt);
}

/** Tells the new pod of worker `index` where its group is. Undefined if the attempt creates all pods. */
export function replacementOf(observed: Observed, job: Job, group: Group, index: number): Replacement | undefined {
  const { recovery, attempt = 0 } = observed.status;
  if (recovery === undefined) return undefined;
  const survivors = survivorsOf(observed, group).map(({ pod }) => pod);
  const addressOf = (pod: Pod) => {
    const ip = pod.status?.podIP ?? '';
    return `${ip.includes(':') ? `[${ip}]` : ip}:${publishedPort(pod, job.spec.communication.port)}`;
  };
  const rank0 = survivors.find((pod) => indexOf(pod) === 0);
  const isFirst = index === Math.min(...replacedIn(recovery, attempt));
  return {
    groupAttempt: recovery.groupAttempt,
    survivors: (isFirst ? survivors : survivors.slice(0, 1)).map(addressOf),
    ...(rank0 && { rank0: addressOf(rank0) }),
  };
}

/** Why the survivors cannot rejoin, if that is still the case after `leftMs`. */
export function rejoinProblem(
  observed: Observed,
  job: Job,
  group: Group,
): { message: string; leftMs: number } | undefined {
  const { status, timeLeft } = observed;
  const survivors = isRecovering(status) ? survivorsOf(observed, group) : [];
  const pod = survivors[0]?.pod;
  if (pod === undefined) return undefined;
  if (!pod.spec.volumes?.some(({ secret }) => secret?.secretName === status.credentials?.secretName))
    return { message: 'the Secret of the running workers was deleted', leftMs: 0 };
  if (group.missing.length > 0 && !hasCurrentConfig(pod, job)) return { message: 'the spec has changed', leftMs: 0 };
  if (!survivors.some(({ state }) => state.kind === 'succeeded')) return undefined;
  return { message: 'other workers have already finished', leftMs: timeLeft('finished survivor', kubeletDelayMs) };
}

/** A worker that its peers have lost, but whose pod has not failed. Its exit code may still arrive within `leftMs`. */
export function unresponsiveWorker(
  { lostPeer, status, nowMs, timeLeft }: Observed,
  job: Job,
  { members }: Group,
): { termination: Termination; leftMs: number } | undefined {
  // Workers name only one lost rank per attempt. The next rendezvous would wait for the others until their eviction.
  const lost = isRecovering(status) ? members.find(({ pod }) => isOnLostNode(pod)) : undefined;
  if (lost?.state.kind === 'running') {
    const why = 'its node stopped reporting during a recovery';
    return { termination: podTermination(lost.pod, 'unresponsive', 'NodeNotReady', why, nowMs), leftMs: 0 };
  }
  if (lostPeer === undefined || lostPeer.attempt !== status.attempt) return undefined;
  const { rank, message } = lostPeer;
  const pod = members.find((each) => indexOf(each.pod) === Math.floor(rank / job.spec.workers.processesPerWorker))?.pod;
  if (pod === undefined) return undefined;
  return {
    termination: { ...podTermination(pod, 'unresponsive', 'Unresponsive', message, nowMs), rank },
    leftMs: isOnLostNode(pod) ? 0 : timeLeft('unresponsive', kubeletDelayMs),
  };
}
