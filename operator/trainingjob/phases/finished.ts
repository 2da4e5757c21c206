import { timestamp } from '@hayate/crds/object-meta.ts';
import { hasEnded, type Pod } from '../../kube/core.ts';
import { conditionOf } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import type { Observed } from '../observe.ts';
import { removePods } from '../removal.ts';
import { workerState } from '../restart.ts';
import { specChangeEvents } from '../spec-change.ts';
import { withProgress, withReady } from '../status/status.ts';

/**
 * Cleans up a finished job: its pods per `cleanup.pods`, and the job itself after `cleanup.ttlSecondsAfterFinished`.
 */
export function cleanUp(observed: Observed, job: Job): Plan {
  const { pods, cleanup, status, nowMs } = { ...observed, cleanup: job.spec.cleanup };
  // After a deadline, the workers are healthy and would keep training.
  const mustStop = conditionOf(status, 'Failed')?.reason === 'DeadlineExceeded';
  const toDelete = pods.filter((pod) => {
    if (cleanup.pods === 'None' && !mustStop) return false;
    return cleanup.pods === 'All' || isUnfinished(pod, nowMs);
  });
  const { overdue: _, ...removal } = removePods(observed, job, toDelete);
  const conditions = (status.conditions ?? []).map((c) => ({ ...c, observedGeneration: job.generation }));
  const settled = { ...status, observedGeneration: job.generation, conditions };
  const plan = {
    ...removal,
    status: withReady(withProgress(settled, observed), observed, job),
    events: specChangeEvents(observed, job),
  };
  const ttl = cleanup.ttlSecondsAfterFinished;
  if (ttl === undefined) return plan;
  const leftMs = observed.timeLeft('ttl', ttl * 1000, Date.parse(status.completionTime ?? timestamp(nowMs)));
  if (leftMs > 0) return { ...plan, requeueAfterMs: Math.min(leftMs, plan.requeueAfterMs ?? leftMs) };
  return {
    ...plan,
    actions: [{ kind: 'deleteJob', name: job.name, uid: job.uid }],
  };
}

function isUnfinished(pod: Pod, nowMs: number): boolean {
  if (hasEnded(pod)) return false;
  const state = workerState(pod, nowMs);
  const hasExited = state.kind === 'succeeded' || (state.kind === 'failed' && state.termination.exitCode !== undefined);
  return !hasExited || pod.spec.containers.length > 1;
}
