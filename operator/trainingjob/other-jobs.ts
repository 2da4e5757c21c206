/**
 * Decides what one job's plan believes about the jobs of other tenants. A namespace's admin can write any status, so
 * each claim counts only for a fixed time on the operator's clock. See docs/design/reconciliation-and-recovery.md.
 */
import { isManagedExternally } from '@hayate/crds/managed-by.ts';
import type { Pod } from '../kube/core.ts';
import type { KubeObject } from '../kube/object.ts';
import { isResizing, isTrue, statusOf, usesKueue } from './conditions.ts';
import { maxYieldBackoffMs } from './failure/backoff.ts';
import { schedulingFailureOf } from './kubernetes-messages.ts';

type OtherJob = KubeObject & { spec?: unknown; status?: unknown };

/** The time that another job's pods get to terminate: the default grace period of an elastic job, and a minute. */
export const terminationMs = 660_000;
/** The time that a job gets to create its new pods, and to have them scheduled. */
const placementMs = 60_000;
/** The time that a job in Kueue gets to give back its admission, and to train again at a larger size. */
const queuedGrowthMs = 900_000;

/**
 * Whether this operator reconciles `job`. The status of any other job says nothing about what will happen next.
 * @param isForeign true for a namespace that another release of the operator manages
 */
export function isManaged({ metadata, spec }: OtherJob, isForeign?: (namespace: string) => boolean): boolean {
  const isDeleted = metadata.deletionTimestamp !== undefined;
  return !isDeleted && !isManagedExternally(spec) && !isForeign?.(metadata.namespace ?? '');
}

/** Whether a resizing job has given up its nodes, or is about to, and its new pods do not have them yet. */
export function isHandingOver(job: OtherJob, nowMs: number): boolean {
  const status = statusOf(job);
  const isStopping = isRecent(status.restarts?.nextTime, terminationMs, nowMs);
  const isPlacing = status.waiting?.for === 'Node' && isRecent(status.attemptStartTime, placementMs, nowMs);
  return isResizing(status) && (isStopping || isPlacing);
}

/** Whether a job has gone back into Kueue's queue to ask for more workers, and does not train again yet. */
export function isGrowingInQueue(job: OtherJob, nowMs: number): boolean {
  const status = statusOf(job);
  const [latest] = status.elastic?.resizes ?? [];
  const hasAsked = latest !== undefined && latest.to > latest.from && isRecent(latest.time, queuedGrowthMs, nowMs);
  return hasAsked && usesKueue(status) && isTrue(status, 'Restarting');
}

/**
 * Whether to believe a job whose status says that it waits for nodes. The evidence is a pod that the scheduler has
 * refused. A job that has yielded its nodes has no pods, so it is believed until its next pods are due.
 */
export function lacksNodes(job: OtherJob, pods: readonly Pod[], nowMs: number): boolean {
  const { restarts, attemptStartTime } = statusOf(job);
  const isInBackoff = isRecent(restarts?.nextTime, maxYieldBackoffMs + placementMs, nowMs + maxYieldBackoffMs);
  const isCreatingPods = isRecent(attemptStartTime, placementMs, nowMs);
  return isInBackoff || isCreatingPods || pods.some((pod) => schedulingFailureOf(pod) !== undefined);
}

/** Whether `time` lies in the `durationMs` before `nowMs`. A time in the future does not count. */
function isRecent(time: string | undefined, durationMs: number, nowMs: number): boolean {
  const ageMs = nowMs - Date.parse(time ?? '');
  return ageMs >= 0 && ageMs < durationMs;
}
