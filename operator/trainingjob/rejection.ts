import { podSpecProblems, unknownPodFields } from '@hayate/crds/pod-template.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import type { ApiError } from '../kube/errors.ts';
import { isFinished, isTrue, maxMessageLength, warning } from './conditions.ts';
import { type Plan, withRequeue } from './decision.ts';
import { isQuotaExceeded, namesPod, withAdvice } from './kubernetes-messages.ts';
import type { Observed } from './observe.ts';
import { endAttempt, releaseNodes } from './status/end-attempt.ts';
import { completeStatus } from './status/status.ts';
import { firstRankOf } from './worker-pod.ts';

/** Retry interval of a job whose pods are refused. The job must poll, because no event signals the refusal's end. */
const refusalRetryMs = 30_000;

/** Retry interval during an API server outage. The work queue's own backoff could delay a retry by 5 minutes. */
const outageRetryMs = 10_000;
/** A conflict or a timeout is reported once the retries have failed for this long. */
const transientMs = 5000;

/**
 * Adjusts a plan after the API server rejected one of its actions. The job retries for up to `limits.startupSeconds`
 * from the start of the attempt. If the API server still refuses to create pods after that time:
 *
 * - For a quota error or a transient error, such as an unreachable webhook, the job gives up its pods and its Kueue
 *   admission.
 * - For any other error, the job fails, once such errors have also lasted for half of `limits.startupSeconds` without a
 *   break. One denial after a long wait for quota therefore does not fail the job.
 *
 * A rejected deletion never fails a job.
 */
export function afterRejection(observed: Observed, planned: Plan, rejection: ApiError): Plan {
  const { job, status, nowMs } = observed;
  const problems = [withAdvice(rejection.serverMessage), ...decodeProblems(rejection, job?.spec.workers)];
  const message = problems.join('; ').slice(0, maxMessageLength);
  const pods = planned.actions.flatMap((action) => (action.kind === 'createPod' ? action.pod : []));
  const isOutage = rejection.retryable || rejection.code >= 500;
  const plan = isOutage ? withRequeue(planned, outageRetryMs) : planned;
  if (isOutage && rejection.code < 500 && observed.timeLeft('rejection', transientMs) > 0) return plan;
  if (job === undefined || isTrue(plan.status, 'Running') || isFinished(plan.status)) return plan;
  const isQuota = rejection.code === 403 && isQuotaExceeded(rejection.message);
  const reason = isQuota ? 'QuotaExceeded' : 'Rejected';
  const waits: Plan = {
    ...plan,
    status: completeStatus(observed, plan.status, [{ type: 'Running', status: false, reason, message }]),
    events: [...plan.events, warning(reason, message)],
    wait: { for: isQuota ? 'Quota' : 'APIServer', message },
  };
  const retrying = isQuota ? withRequeue(waits, refusalRetryMs) : waits;
  const isTemporary = isQuota || isOutage;
  const holdsResources = observed.pods.length > 0 || isTrue(status, 'Admitted');
  if (pods.length === 0 || status.attemptStartTime === undefined || (isTemporary && !holdsResources)) return retrying;
  const { startupSeconds } = job.spec.limits;
  const leftMs = observed.timeLeft('refusal', startupSeconds * 1000, Date.parse(status.attemptStartTime));
  if (isTemporary) {
    if (leftMs > 0) return withRequeue(retrying, leftMs);
    const late = `attempt ${status.attempt}: after ${startupSeconds} s (limits.startupSeconds) pods are still refused`;
    return releaseNodes(observed, job, `${late} (${message})`, 'PodsRefused');
  }
  // A reconcile without a denial resets this timer. The timer must be shorter than `startupSeconds`.
  // Otherwise `checkStartup` would end the attempt of a partly refused job first, and the job would restart forever.
  const denialLeftMs = observed.timeLeft('denial', (startupSeconds * 1000) / 2);
  const failsInMs = Math.max(leftMs, denialLeftMs);
  if (failsInMs > 0) return withRequeue(retrying, Math.min(failsInMs, refusalRetryMs));
  const pod = pods.find((each) => namesPod(rejection.message, each)) ?? pods[0];
  return endAttempt(observed, job, {
    class: 'podRejected',
    rank: pod === undefined ? 0 : firstRankOf(pod),
    pod: pod?.metadata.name ?? job.name,
    reason: rejection.reason || 'Rejected',
    message,
    timeMs: nowMs,
  });
}

/**
 * If the API server could not decode a pod (400), lists all known problems of the pod template. The server itself
 * reports only the first problem, and often does not name the field.
 */
function decodeProblems({ code }: ApiError, workers: TrainingJobSpec['workers'] | undefined): string[] {
  if (code !== 400 || workers === undefined) return [];
  const { template, resourceName } = workers;
  const problems = [...unknownPodFields(template.spec), ...podSpecProblems(template.spec, resourceName)];
  return problems.map(({ field, message }) => `workers.template.${field}: ${message}`);
}
