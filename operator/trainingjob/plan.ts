import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { isFinished, isTrue } from './conditions.ts';
import type { Plan, PlanSettings } from './decision.ts';
import type { Observed } from './observe.ts';
import { prepareAttempt } from './phases/between-attempts.ts';
import { cleanUp } from './phases/finished.ts';
import { attend } from './phases/in-attempt.ts';
import { refuse } from './phases/invalid.ts';
import { suspend } from './phases/suspended.ts';

/**
 * Decides what a TrainingJob needs next; pure. A job is always in one of these states, which its status alone decides: finished,
 * suspended, between attempts (attempt 0, Suspended, or restarts.nextTime set), in attempt N. The end of an attempt is written to the
 * status before any of its pods is deleted, and its start before any of its pods is created. So if the operator crashes between two
 * writes, it loses no cause, no count and no attempt number.
 */
export function planJob(observed: Observed, settings: PlanSettings): Plan {
  const { job, status } = observed;
  // Kubernetes deletes its pods and its service.
  if (observed.deleting) return { actions: [], status: observed.status, events: [] };
  if (job === undefined) return refuse(observed);
  if (isFinished(status)) return cleanUp(observed, job);
  if (job.spec.suspend) return suspend(observed, job);
  if (isBetweenAttempts(status)) return prepareAttempt(observed, job);
  return attend(observed, job, settings);
}

function isBetweenAttempts(status: TrainingJobStatus): boolean {
  return (status.attempt ?? 0) === 0 || isTrue(status, 'Suspended') || status.restarts?.nextTime !== undefined;
}
