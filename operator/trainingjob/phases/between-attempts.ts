import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { accepted, conditionOf, normal, startMessage } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import type { Observed } from '../observe.ts';
import { isOver, removePods } from '../removal.ts';
import { delaySeconds } from '../restart.ts';
import { nextTryMs } from '../startup.ts';
import { completeStatus, countWorkers, noWorkers } from '../status/status.ts';

/** Between two attempts: every worker must have ended and the delay be over before the next attempt gets its number. */
export function prepareAttempt(observed: Observed, job: Job): Plan {
  const { status, nowMs } = observed;
  const pods = observed.pods.filter((pod) => !isOver(pod));
  const gaveBack = conditionOf(status, 'Restarting')?.reason === 'PartlyScheduled';
  const delayMs = gaveBack
    ? nextTryMs(job, status.attempt ?? 0)
    : delaySeconds(status.failures ?? [], job.spec.failurePolicy.backoff) * 1000;
  const { nextTime } = status.restarts ?? {};
  const nextMs = nextTime === undefined ? nowMs : Date.parse(nextTime);
  const waitMs = observed.timeLeft('next attempt', delayMs, nextMs - delayMs);
  if (pods.length > 0) {
    const { overdue, ...removal } = removePods(observed, job, pods);
    const wanted = overdue === undefined ? [accepted] : [accepted, overdue];
    const next = completeStatus(observed, { ...status, workers: countWorkers(observed, job) }, wanted);
    return { ...removal, status: next, events: [] };
  }
  if (waitMs > 0) {
    const next = completeStatus(observed, { ...status, workers: countWorkers(observed, job) }, [accepted]);
    return { actions: [], status: next, events: [], requeueAfterMs: waitMs };
  }
  const attempt = (status.attempt ?? 0) + 1;
  const message = startMessage(attempt, job.spec.workers.replicas);
  const { nextTime: _over, ...restarts } = { counted: 0, ...status.restarts };
  const started: TrainingJobStatus = {
    ...status,
    attempt,
    restarts,
    workers: { ...noWorkers, desired: job.spec.workers.replicas, summary: `0/${job.spec.workers.replicas}` },
    replicas: 0,
    startTime: status.startTime ?? timestamp(nowMs),
    attemptStartTime: timestamp(nowMs),
  };
  const next = completeStatus(observed, started, [
    accepted,
    { type: 'Suspended', status: false, reason: 'Resumed', message },
    { type: 'Running', status: false, reason: 'Starting', message },
  ]);
  return { actions: [], status: next, events: [normal('Started', message)] };
}
