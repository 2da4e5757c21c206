import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Pod } from '../../kube/core.ts';
import { conditionOf } from '../conditions.ts';
import { type Plan, withRequeue } from '../decision.ts';
import { isBackingOff, isOlder, type Shortage } from '../gang/waiting-jobs.ts';
import { schedulingFailureOf } from '../kubernetes-messages.ts';
import type { Observed, StoredJob } from '../observe.ts';
import { lacksNodes } from '../other-jobs.ts';
import { scheduledMs } from '../startup.ts';
import { yieldToOthers } from '../status/end-attempt.ts';
import { holdsNodesOf, holdsQuotaOf } from './competition.ts';
import { isActive } from './membership.ts';

/** How long a partially scheduled job may be stuck before it frees its nodes. Older jobs may hold nodes longer. */
const holdMs = { youngest: 2000, perYoungerJob: 2000, middle: 6000, oldest: 10_000 };

/**
 * Breaks deadlocks between partially scheduled jobs. Records whether this job waits for nodes or for quota. If its pods
 * hold nodes or quota that another job waits for, the job "yields", which means that it ends its attempt. The oldest
 * job yields last. Even the oldest job must yield, because it may never fit on the cluster and would then block other
 * jobs forever. See docs/design/kueue-and-elastic-jobs.md.
 * @param needsItsPods true if the job is about to shrink to the pods that it has, and so must keep them
 */
export function yieldIfBlocking(observed: Observed, planned: Plan, needsItsPods = false): Plan {
  const { job, pods, stored } = observed;
  if (observed.deleting) return planned;
  const active = pods.filter(isActive);
  const plan = { ...planned, status: withShortage(planned.status, active) };
  const { scheduling, restarts } = plan.status;
  if (job === undefined || scheduling?.waitingFor === undefined || restarts?.nextTime !== undefined) return plan;
  if (needsItsPods) return plan;
  // Do not yield while the job is recovering and one of its pods is still terminating. That pod's replacement may fit
  // once the old pod has ended.
  const isInGracePeriod = ({ metadata }: Pod) => Date.parse(metadata.deletionTimestamp ?? '') > observed.nowMs;
  if (plan.status.recovery !== undefined && pods.some(isInGracePeriod)) return plan;

  const scheduled = active.filter((pod) => scheduledMs(pod) !== undefined);
  // Do not yield to an older job that is in backoff, because that job has just had its chance to be scheduled.
  const waitingFor = (shortage: Shortage, held: readonly Pod[]) =>
    (held.length === 0 ? [] : observed.waitingJobs(shortage)).filter(
      (other) => isOlder(stored, other) || (isOlder(other, stored) && !isBackingOff(other)),
    );
  const forQuota = waitingFor('Quota', active).filter((other) => holdsQuotaOf(other, active));
  const forNodes = waitingFor('Nodes', scheduled)
    .filter((other) => lacksNodes(other, observed.podsOf(other), observed.nowMs))
    .filter((other) => holdsNodesOf(other, scheduled, observed));
  const competitors = [...forQuota, ...forNodes];
  if (competitors.length === 0) return plan;

  // If an older job needs quota that this job holds, yield at once. Waiting would not help, because no autoscaler adds
  // quota. Yielding is cheap here, because the pods have not trained yet.
  const isBehind =
    scheduling.waitingFor === 'Quota' && !plan.status.recovery && forQuota.some((other) => isOlder(other, stored));
  // The pod counts are part of the timer's name, so that the delay restarts whenever a pod is created or scheduled.
  const stalledMs = -observed.timeLeft(`yield ${active.length} ${scheduled.length}`, 0);
  const leftMs = (isBehind ? 0 : holdMsOf(stored, competitors)) - stalledMs;
  if (leftMs > 0) return withRequeue(plan, leftMs);
  const cause = conditionOf(plan.status, 'Running')?.message ?? '';
  return yieldToOthers({ ...observed, status: plan.status }, job, cause);
}

function holdMsOf(job: StoredJob, competitors: readonly StoredJob[]): number {
  const younger = competitors.filter((other) => isOlder(job, other)).length;
  if (younger === competitors.length) return holdMs.oldest;
  return Math.min(holdMs.middle, holdMs.youngest + younger * holdMs.perYoungerJob);
}

function withShortage(status: TrainingJobStatus, pods: readonly Pod[]): TrainingJobStatus {
  const { scheduling: { yields, returnedAdmissions } = {}, ...rest } = status;
  const isPlacing = status.phase === 'Starting' || status.phase === 'Restarting';
  if (!isPlacing && status.phase !== 'Queued') return rest;
  const waitingFor = isPlacing ? shortageOf(status, pods) : undefined;
  const scheduling = {
    ...(waitingFor && { waitingFor }),
    ...(isPlacing && yields !== undefined && { yields }),
    ...(returnedAdmissions !== undefined && { returnedAdmissions }),
  };
  return Object.keys(scheduling).length === 0 ? rest : { ...rest, scheduling };
}

function shortageOf(status: TrainingJobStatus, pods: readonly Pod[]): Shortage | undefined {
  if (conditionOf(status, 'Running')?.reason === 'QuotaExceeded') return 'Quota';
  const hasYielded = conditionOf(status, 'Restarting')?.reason === 'Yielded';
  // After this job yields its nodes or quota, keep `waitingFor` set until the job has new pods. A competing job yields
  // only after this job has been marked as waiting for some time. Clearing `waitingFor` would restart that wait.
  const previous = hasYielded ? status.scheduling?.waitingFor : undefined;
  if (status.restarts?.nextTime !== undefined) return previous;
  if (pods.some((pod) => schedulingFailureOf(pod)?.isContended)) return 'Nodes';
  return pods.length === 0 && conditionOf(status, 'Running')?.reason === 'Starting' ? previous : undefined;
}
