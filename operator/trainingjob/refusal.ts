import { podSpecProblems, unknownFields } from '@hayate/crds/pod-template.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import type { ApiError } from '../kube/errors.ts';
import { withAdvice } from './advice.ts';
import { accepted, isFinished, isTrue, warning } from './conditions.ts';
import type { Plan } from './decision.ts';
import type { Observed } from './observe.ts';
import { firstRankOf } from './restart.ts';
import { endAttempt } from './status/conclude.ts';
import { completeStatus } from './status/status.ts';

/** How often a job tries again that exceeds a quota. Nothing tells when there is room, and some of its workers may hold nodes meanwhile. */
const quotaMs = 30_000;

/**
 * Corrects a plan after the API server refused one of its actions; pure. A job that exceeds a quota waits without limit.
 * A job whose pods are refused for another reason fails `limits.startupSeconds` after the attempt's start, unless
 * somebody has removed the cause by then. A refused deletion never fails a job.
 */
export function afterRefusal(observed: Observed, plan: Plan, refused: ApiError): Plan {
  const { job, status, nowMs } = observed;
  if (refused.retryable || job === undefined || isTrue(plan.status, 'Running') || isFinished(plan.status)) {
    return plan;
  }
  const message = [withAdvice(refused.answer), ...unreadable(refused, job.spec.workers)].join('; ');
  const isQuota = refused.code === 403 && refused.message.includes('exceeded quota');
  const reason = isQuota ? 'QuotaExceeded' : 'Refused';
  const waits: Plan = {
    ...plan,
    status: completeStatus(observed, plan.status, [accepted, { type: 'Running', status: false, reason, message }]),
    events: [...plan.events, warning(reason, message)],
  };
  const pods = plan.actions.flatMap((action) => (action.kind === 'createPod' ? action.pod : []));
  if (isQuota) return { ...waits, requeueAfterMs: Math.min(quotaMs, plan.requeueAfterMs ?? quotaMs) };
  if (pods.length === 0 || status.attemptStartTime === undefined) return waits;
  const limitMs = job.spec.limits.startupSeconds * 1000;
  const leftMs = observed.timeLeft('refusal', limitMs, Date.parse(status.attemptStartTime));
  if (leftMs > 0) return { ...waits, requeueAfterMs: Math.min(leftMs, plan.requeueAfterMs ?? leftMs) };
  const pod = pods.find(({ metadata }) => refused.message.includes(`"${metadata.name}"`)) ?? pods[0];
  return endAttempt(observed, job, {
    class: 'podRefused',
    rank: pod === undefined ? 0 : firstRankOf(pod),
    pod: pod?.metadata.name ?? job.name,
    reason: refused.reason || 'Refused',
    message,
    timeMs: nowMs,
  });
}

/**
 * An API server that cannot read a pod (400) names only the first problem, and often not its field. Returns all known problems of the
 * template then.
 */
function unreadable({ code }: ApiError, { template, resourceName }: TrainingJobSpec['workers']): string[] {
  if (code !== 400) return [];
  const problems = [...unknownFields(template), ...podSpecProblems(template.spec, resourceName)];
  return problems.map(({ field, message }) => `workers.template.${field}: ${message}`);
}
