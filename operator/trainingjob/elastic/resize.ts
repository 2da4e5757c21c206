/** Applies the decisions of decide.ts to the plan of an elastic job, and reports them. */
import { type ElasticStatus, type ExcludedSize, maxElasticEntries } from '@hayate/crds/elastic.ts';
import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import {
  conditionOf,
  hasGivenUp,
  isBetweenAttempts,
  isFinished,
  isTrue,
  normal,
  warning,
  withConditions,
} from '../conditions.ts';
import { type Plan, waking } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import type { Observed } from '../observe.ts';
import { restartUncounted } from '../status/end-attempt.ts';
import { decideSize, type SizeDecision } from './decide.ts';
import { exclusionAfter, nodeCapacityOf, sizeFacts } from './facts.ts';

/**
 * Changes the size of an elastic job if that is due. `plan` is what the job would do at its current size.
 * @param admitted the number of pods in an admission of Kueue that the job has not used yet
 */
export function withElasticSize(observed: Observed, job: Job, plan: Plan, admitted: number | undefined): Plan {
  if (job.maxReplicas === undefined || job.spec.suspend) return atFullSize(observed, job, plan);
  const current = withExclusion(observed, job, plan);
  const hasEnded = isFinished(plan.status) || (isBetweenAttempts(plan.status) && !isBetweenAttempts(observed.status));
  const decision = decideSize(sizeFacts(current, job, admitted));
  // A job that would release its pods, because it cannot get them all, continues on them instead.
  if (hasEnded && decision.state === 'Short' && hasGivenUp(plan.status))
    return reported(observed, job, resize(current, job, decision));
  if (hasEnded && current === observed) return plan;
  if (decision.state === 'Steady') return reported(observed, job, plan);
  const leftMs = observed.timeLeft(`${decision.state} ${decision.to}`, decision.afterMs);
  if (leftMs > 0) return waking(reported(observed, job, plan), leftMs);
  return reported(observed, job, resize(current, job, decision));
}

/** Whether the job is about to train on the pods that it has, so that it need not yield them. */
export function isShrinking(observed: Observed): boolean {
  const { job } = observed;
  return job?.maxReplicas !== undefined && decideSize(sizeFacts(observed, job)).state === 'Short';
}

/** A suspension forgets the size and the excluded ones, since the spec may change. */
function atFullSize(observed: Observed, job: Job, plan: Plan): Plan {
  const { elastic } = plan.status;
  if (elastic === undefined || isFinished(plan.status)) return plan;
  const to = job.maxReplicas ?? job.spec.workers.replicas;
  const { resizes } = withResize(observed, elastic, elastic.replicas, to, 'the job was suspended');
  return reported(observed, job, { ...plan, status: { ...plan.status, elastic: { replicas: to, resizes } } });
}

/** Excludes a reduced size if `plan` reacts to a failure that the size has caused, instead of counting that failure. */
function withExclusion(observed: Observed, job: Job, { status: planned }: Plan): Observed {
  const { status } = observed;
  const { replicas } = job.spec.workers;
  const { failures = [] } = planned;
  const isNew = failures[0] !== undefined && failures[0].attempt === status.attempt && !isBetweenAttempts(status);
  const exclusion = isNew && replicas !== job.maxReplicas ? exclusionAfter(failures[0]!, replicas) : undefined;
  if (exclusion === undefined || conditionOf(planned, 'Failed')?.reason === 'FailurePolicy') return observed;
  const excluded = [exclusion, ...(status.elastic?.excluded ?? [])].slice(0, maxElasticEntries);
  return {
    ...observed,
    status: { ...status, failures, elastic: { resizes: [], ...status.elastic, replicas, excluded } },
  };
}

/** Ends the attempt, whose workers save a checkpoint when their pods are deleted. This is not a restart. */
function resize(observed: Observed, job: Job, decision: Exclude<SizeDecision, { state: 'Steady' }>): Plan {
  const { status } = observed;
  const { state, to } = decision;
  const from = job.spec.workers.replicas;
  const cause = causeOf(state, status);
  const { nodeCapacity: _outdated, ...kept } = status.elastic ?? { replicas: from, resizes: [] };
  const elastic = withResize(observed, kept, from, to, cause);
  const message = `resizing from ${from} to ${to} workers: ${cause}`;
  const events = [state === 'Excluded' ? warning('SizeExcluded', message) : normal('Resized', message)];
  if (isBetweenAttempts(status)) return { actions: [], status: { ...status, elastic }, events };
  const ended = restartUncounted(observed, job, 'Resized', message).status;
  const restarts = { counted: 0, ...status.restarts, nextTime: ended.restarts!.nextTime! };
  return { actions: [], status: { ...ended, restarts, elastic }, events };
}

function causeOf(state: Exclude<SizeDecision['state'], 'Steady'>, status: TrainingJobStatus): string {
  switch (state) {
    case 'Excluded':
      return describeExclusion(status.elastic!.excluded![0]!);
    case 'Admitted':
      return 'that is what Kueue has admitted';
    case 'Short':
      return `the other workers cannot be placed (${conditionOf(status, 'Running')?.message})`;
    case 'Spare':
      return isTrue(status, 'Admitted')
        ? 'nodes were added, so the job asks Kueue again'
        : 'more workers can be scheduled';
  }
}

function describeExclusion({ replicas, andFewer, message }: ExcludedSize): string {
  return andFewer
    ? `the job does not fit in the memory of ${replicas} or fewer workers, and will not try that again (${message})`
    : `the job cannot run on ${replicas} workers, and will not try that again (${message})`;
}

function withResize(
  { nowMs }: Observed,
  elastic: ElasticStatus,
  from: number,
  to: number,
  cause: string,
): ElasticStatus {
  if (from === to) return elastic;
  const entry = { time: timestamp(nowMs), from, to, message: cause.slice(0, 1024) };
  return { ...elastic, replicas: to, resizes: [entry, ...elastic.resizes].slice(0, maxElasticEntries) };
}

/** Shows the size against the full one, and records what a queued job compares the nodes with. */
function reported(observed: Observed, job: Job, plan: Plan): Plan {
  const { elastic, workers } = plan.status;
  if (elastic === undefined) return plan;
  const max = job.maxReplicas ?? job.spec.workers.replicas;
  const isReduced = elastic.replicas < max;
  const isQueued = conditionOf(observed.status, 'Admitted') !== undefined;
  const capacity = isReduced && isQueued ? nodeCapacityOf(observed) : undefined;
  const nodeCapacity = capacity === undefined ? undefined : Math.min(capacity, elastic.nodeCapacity ?? capacity);
  const status = {
    ...plan.status,
    ...(workers && { workers: { ...workers, summary: `${workers.ready}/${max}` } }),
    elastic: { ...elastic, ...(nodeCapacity !== undefined && { nodeCapacity }) },
  };
  const size = isReduced
    ? `${elastic.replicas} of its ${max} workers, and ${growthOutlook(status, isQueued)}`
    : 'its full size';
  const message = [`the job has ${size}`, ...(elastic.excluded ?? []).map(describeExclusion)].join('; ');
  const condition = {
    type: 'ReducedSize',
    status: isReduced,
    reason: isReduced ? 'Resized' : 'FullSize',
    message,
  } as const;
  return { ...plan, status: withConditions(status, job.generation, observed.nowMs, [condition]) };
}

function growthOutlook(status: TrainingJobStatus, isQueued: boolean): string {
  if (conditionOf(status, 'CheckpointsPersistent')?.status === 'False')
    return 'does not grow, because its checkpoints would be lost with its pods; set checkpoint.volumeClaimName';
  return isQueued
    ? 'grows when nodes are added or at its next admission, but not when quota becomes free'
    : 'grows when its standby pods are scheduled';
}
