import { isFinished } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import type { Observed } from '../observe.ts';
import { fail } from '../status/end-attempt.ts';

/** Timers overflow after 24.8 days, and a deadline may be longer. */
const maxRequeueMs = 86_400_000;

/** Enforces `spec.activeDeadlineSeconds`. A plan that finishes the job takes precedence, so that no result is lost. */
export function withDeadline(observed: Observed, job: Job, plan: Plan): Plan {
  const seconds = job.spec.activeDeadlineSeconds;
  const { startTime } = observed.status;
  if (seconds === undefined || startTime === undefined || isFinished(plan.status)) return plan;
  const leftMs = observed.timeLeft('deadline', seconds * 1000, Date.parse(startTime));
  if (leftMs > 0) return { ...plan, requeueAfterMs: Math.min(leftMs, plan.requeueAfterMs ?? maxRequeueMs) };
  return fail(observed, 'DeadlineExceeded', `the job was active longer than spec.activeDeadlineSeconds (${seconds} s)`);
}
