/** Plans for a job whose spec the operator refuses. See docs/design/reconciliation-and-recovery.md. */
import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { maxReplicas } from '@hayate/crds/workers.ts';
import { isBetweenAttempts, isFinished, isTrue } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import type { Observed } from '../observe.ts';
import { isTerminated } from '../removal.ts';
import { completeStatus, countWorkers, type WithSize, withReady } from '../status/status.ts';
import { asksForSuspension } from '../stored-spec.ts';
import { suspend } from './between-attempts.ts';

/** Reports `observed.problems` and the state of the pods. Deletes the pods only if the job is suspended. */
export function refuseSpec(observed: Observed): Plan {
  const { stored, status, pods, problems } = observed;
  if (isFinished(status)) {
    const settled = completeStatus(observed, withReady(status, observed, recordedSize(status)), []);
    return { actions: [], status: settled, events: [], wait: 'Nothing' };
  }
  const workers = followPods(observed);
  // A recorded suspension deletes all pods even if the job has been resumed, because the pods have the old settings.
  const isStopping = isTrue(status, 'Suspended') && !pods.every(isTerminated);
  if (asksForSuspension(stored) || isStopping) return suspend(observed, workers);

  const message = `the spec is invalid: ${problems.join('; ')}`;
  const next = completeStatus(observed, { ...status, ...restartIfResumed(observed), ...(workers && { workers }) }, [
    // Running keeps its value, because only a job that was running keeps its other pods when it replaces a dead pod.
    { type: 'Running', status: isTrue(status, 'Running'), reason: 'Invalid', message },
    { type: 'Suspended', status: false, reason: 'Resumed', message: 'spec.suspend is false' },
  ]);
  return { actions: [], status: next, events: [], wait: { for: 'User', message } };
}

/** The size of the job's last valid spec. The size is limited, because a namespace's admin can write any status. */
function recordedSize({ workers }: TrainingJobStatus): WithSize {
  return { spec: { workers: { replicas: Math.min(workers?.desired ?? 0, maxReplicas) } } };
}

/** Counts the workers. Returns undefined if the job has never had a valid spec. */
function followPods(observed: Observed): TrainingJobStatus['workers'] {
  const { status } = observed;
  if (status.workers === undefined) return undefined;
  const counted = countWorkers(observed, recordedSize(status));
  if (isBetweenAttempts(status)) return counted;
  // A pod that is gone still counts as created. Otherwise the corrected job would take that pod for one that has yet to
  // be created, and would not record the loss of a worker.
  return { ...counted, created: Math.max(counted.created, status.workers.created) };
}

/** Schedules a new attempt for a resumed job. Otherwise the pods that the suspension deleted would count as lost. */
function restartIfResumed({ status, nowMs }: Observed): Pick<TrainingJobStatus, 'restarts'> {
  const isResumed = isTrue(status, 'Suspended') && (status.attempt ?? 0) > 0;
  return isResumed ? { restarts: { counted: 0, ...status.restarts, nextTime: timestamp(nowMs) } } : {};
}
