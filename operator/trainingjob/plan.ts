import { type TrainingJobStatus, unobserved } from '@hayate/crds/trainingjob.ts';
import type { ApiError } from '../kube/errors.ts';
import { conditionOf, isBetweenAttempts, isFinished, isTrue, warning } from './conditions.ts';
import type { Plan, PlanSettings } from './decision.ts';
import { sharedStorageProblem } from './desired/checkpoint-volume.ts';
import type { Job } from './desired/labels.ts';
import { isShrinking, withElasticSize } from './elastic/resize.ts';
import { withoutStaleStandbyPods, withStandbyPods } from './elastic/standby.ts';
import { withKueue, withKueueWhileIgnored } from './kueue/admission.ts';
import { withOutcomeFinalizer } from './kueue/finalizer.ts';
import { newlyAdmittedPods } from './kueue/partial-admission.ts';
import type { Observed } from './observe.ts';
import {
  cleanUp,
  hasSucceededWhileStopping,
  prepareAttempt,
  rejectSpec,
  suspend,
  withDeadline,
} from './phases/between-attempts.ts';
import { imageOf, planAttempt } from './phases/in-attempt.ts';
import { withGang } from './placement/membership.ts';
import { withYielding } from './placement/yielding.ts';
import { afterRejection } from './rejection.ts';
import { serviceAccountProblem } from './service-account.ts';
import { succeed, withLostNodesExcused } from './status/end-attempt.ts';
import { withGoodput, workerWarningEvents } from './status/status.ts';

/**
 * Pure planner for a TrainingJob. A job is in one of four states: finished, suspended, between attempts (attempt 0,
 * Suspended, or restarts.nextTime set), or in attempt N. The start of an attempt is persisted in the status before its
 * pods are created, and its end before they are deleted. An operator crash between two writes therefore loses no
 * failure cause, restart count or attempt number.
 */
export function planJob(given: Observed, settings: PlanSettings): Plan {
  const observed = { ...given, job: given.job && { ...given.job, hasSharedVolume: settings.hasSharedVolume } };
  return withoutStaleStandbyPods(observed, withOutcomeFinalizer(observed, planSpec(observed, settings)));
}

function planSpec(observed: Observed, settings: PlanSettings): Plan {
  const { job, status } = observed;
  const ignoring = (plan: Plan, cause: string) =>
    settings.kueue ? withKueueWhileIgnored(observed, plan, settings.kueue, cause) : plan;
  const rejecting = (problems: string[]) => ignoring(rejectSpec({ ...observed, problems }), 'the spec is invalid');
  // The garbage collector deletes everything that the job owns.
  if (observed.deleting) return ignoring({ actions: [], status, events: [] }, 'the job is being deleted');
  const isNew = (status.observedGeneration ?? unobserved) === unobserved;
  if (settings.jobDefaults !== undefined && status.defaults === undefined && isNew)
    return { actions: [], status: { ...status, defaults: settings.jobDefaults }, events: [] };
  if (job === undefined) return rejecting(observed.problems);
  const isStopped = isFinished(status) || job.spec.suspend;
  const problem = isStopped
    ? undefined
    : (serviceAccountProblem(job, settings.serviceAccount) ??
      (settings.hasSharedVolume ? undefined : sharedStorageProblem(job)));
  if (problem !== undefined) return rejecting([problem]);
  const current = isStopped ? observed : { ...observed, status: withLostNodesExcused(observed, job) };
  const admitted = settings.kueue && newlyAdmittedPods(current, settings.kueue);
  const plan = withElasticSize(current, job, planPhase(current, job, settings), admitted);
  return settings.kueue ? withKueue(current, job, plan, settings.kueue, settings.workerImage) : plan;
}

function planPhase(observed: Observed, job: Job, settings: PlanSettings): Plan {
  const { status } = observed;
  if (isFinished(status)) return cleanUp(observed, job);
  if (isBetweenAttempts(status) && hasSucceededWhileStopping(observed)) return succeed(observed, job);
  if (job.spec.suspend) return suspend(observed, job);
  if (isBetweenAttempts(status)) return withDeadline(observed, job, prepareAttempt(observed, job));
  let plan = withStandbyPods(observed, job, planAttempt(observed, job, settings), imageOf(job, settings));
  for (const gang of settings.gangs ?? []) plan = withGang(observed, job, plan, gang);
  return withDeadline(observed, job, withOverdueEvent(plan, status));
}

/** Decides the status to write after a plan's actions have run. Only their `rejection` reveals an exhausted quota. */
export function planOutcome(observed: Observed, plan: Plan, rejection?: ApiError): Omit<Plan, 'actions'> {
  const executed = rejection === undefined ? plan : afterRejection(observed, plan, rejection);
  const outcome = withYielding(observed, executed, isShrinking({ ...observed, status: executed.status }));
  const events = [...workerWarningEvents(observed.status, outcome.status), ...outcome.events];
  return { ...outcome, events, status: withGoodput(observed, outcome.status) };
}

function withOverdueEvent(plan: Plan, before: TrainingJobStatus): Plan {
  const overdue = conditionOf(plan.status, 'CheckpointOverdue');
  if (overdue?.status !== 'True' || isTrue(before, 'CheckpointOverdue')) return plan;
  return { ...plan, events: [warning('CheckpointOverdue', overdue.message), ...plan.events] };
}
