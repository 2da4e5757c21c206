import { timestamp } from '@hayate/crds/object-meta.ts';
import type { Pod } from '../kube/core.ts';
import { type Wanted } from './conditions.ts';
import type { Job } from './desired/labels.ts';
import type { Observed } from './observe.ts';
import { graceSeconds } from './restart.ts';
import { scheduledMs } from './startup.ts';

/** One DELETE. Without `graceSeconds` the pod's own terminationGracePeriodSeconds counts. */
export interface DeletePod {
  kind: 'deletePod';
  name: string;
  uid: string;
  graceSeconds?: number;
}

/** What to do about pods that must go. */
export interface Removal {
  actions: DeletePod[];
  /** Look again after this time even if nothing happens. */
  requeueAfterMs?: number;
  /** Names the first pod that should be gone already, and says what happens next. */
  overdue?: Wanted;
}

/**
 * Asks each pod to end, once. A pod on a lost node stays Terminating for ever, because no kubelet reports its end. Such a pod
 * is deleted by force `failurePolicy.forceDeleteAfterSeconds` after its grace period. Its process may still run on that node.
 */
export function removePods({ status, timeLeft }: Observed, job: Job, pods: readonly Pod[]): Removal {
  const removal: Removal = { actions: [] };
  const forceAfterMs = job.spec.failurePolicy.forceDeleteAfterSeconds * 1000;
  for (const pod of pods) {
    if (isOver(pod)) continue;
    const { name, uid = '', deletionTimestamp, deletionGracePeriodSeconds = 0, finalizers = [] } = pod.metadata;
    if (deletionTimestamp === undefined) {
      const grace = graceSeconds(pod, status.failures?.[0]);
      removal.actions.push({ kind: 'deletePod', name, uid, ...(grace === undefined ? {} : { graceSeconds: grace }) });
      continue;
    }
    const graceMs = deletionGracePeriodSeconds * 1000;
    const dueMs = Date.parse(deletionTimestamp);
    const leftMs = timeLeft(`end of ${name}`, graceMs + forceAfterMs, dueMs - graceMs);
    const isOverdue = leftMs < forceAfterMs;
    if (isOverdue) removal.overdue ??= overdue(pod, dueMs, dueMs + forceAfterMs);
    if (leftMs <= 0 && finalizers.length === 0) removal.actions.push({ kind: 'deletePod', name, uid, graceSeconds: 0 });
    if (leftMs <= 0) continue;
    const nextMs = isOverdue ? leftMs : leftMs - forceAfterMs + 1;
    removal.requeueAfterMs = Math.min(removal.requeueAfterMs ?? Infinity, nextMs);
  }
  return removal;
}

/**
 * True once a deleted pod has ended, or can never start, and only finalizers keep it. No worker needs to wait for such a pod: Kueue may
 * keep it until its whole group has ended.
 */
export function isOver(pod: Pod): boolean {
  const { deletionTimestamp, finalizers = [] } = pod.metadata;
  if (deletionTimestamp === undefined || finalizers.length === 0) return false;
  return /^(Failed|Succeeded)$/.test(pod.status?.phase ?? '') || scheduledMs(pod) === undefined;
}

function overdue({ metadata, spec }: Pod, dueMs: number, forceMs: number): Wanted {
  const { name, finalizers = [] } = metadata;
  const next =
    finalizers.length > 0
      ? `its finalizers ${finalizers.join(', ')} keep it`
      : `it will be deleted by force at ${timestamp(forceMs)} (failurePolicy.forceDeleteAfterSeconds)`;
  const message = `${name} on node ${spec.nodeName ?? 'unknown'} should have ended by ${timestamp(dueMs)}; ${next}`;
  return { type: 'Running', status: false, reason: 'PodTerminating', message };
}
