import type { ExcludedSize } from '@hayate/crds/elastic.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { hasEphemeralCheckpoints, usesKueue, withConditions } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import type { Observed } from '../observe.ts';
import type { SizeDecision } from './decide.ts';
import { growthObstacle, isFinishing, nodeCapacityOf } from './facts.ts';

const fullSizeOf = (job: Job) => job.maxReplicas ?? job.spec.workers.replicas;

/**
 * Adds the job's current and full size to its status. A job that has shrunk normally creates standby pods, which are
 * idle pods that wait for free nodes. If the job cannot use standby pods, the status records `nodeCapacity`, the number
 * of workers that the nodes can hold. If the capacity later exceeds that number, nodes were added and the job can grow.
 */
export function withSizeReported(observed: Observed, job: Job, plan: Plan, pending?: SizeDecision): Plan {
  const { elastic, workers } = plan.status;
  if (elastic === undefined) return plan;
  const fullSize = fullSizeOf(job);
  const isReduced = elastic.replicas < fullSize;
  const watchesNodes = isReduced && (usesKueue(observed.status) || elastic.standbyReleaseTime !== undefined);
  const capacity = watchesNodes ? nodeCapacityOf(observed) : undefined;
  const lowest = capacity === undefined ? {} : { nodeCapacity: Math.min(capacity, elastic.nodeCapacity ?? capacity) };
  const status = {
    ...plan.status,
    ...(workers && { workers: { ...workers, summary: `${workers.ready}/${fullSize}` } }),
    elastic: { ...elastic, ...lowest },
  };
  const size = isReduced
    ? `${elastic.replicas} of its ${fullSize} workers, and ${growthOutlook(observed, status, pending)}`
    : 'its full size';
  const message = [`the job has ${size}`, ...(elastic.excluded ?? []).map(describeExclusion)].join('; ');
  return withSizeCondition(observed, job, { ...plan, status }, message);
}

export function withFinalSize(observed: Observed, job: Job, plan: Plan): Plan {
  const { elastic } = plan.status;
  if (elastic === undefined) return plan;
  return withSizeCondition(
    observed,
    job,
    plan,
    `the job ended with ${elastic.replicas} of its ${fullSizeOf(job)} workers`,
  );
}

function withSizeCondition({ nowMs }: Observed, job: Job, plan: Plan, message: string): Plan {
  const isReduced = plan.status.elastic!.replicas < fullSizeOf(job);
  const reason = isReduced ? 'Resized' : 'FullSize';
  const condition = { type: 'ReducedSize', status: isReduced, reason, message } as const;
  return { ...plan, status: withConditions(plan.status, job.generation, nowMs, [condition]) };
}

function growthOutlook(observed: Observed, planned: TrainingJobStatus, pending: SizeDecision | undefined): string {
  const seesNodes = observed.nodes !== undefined;
  if (hasEphemeralCheckpoints(planned))
    return 'does not grow, because its checkpoints would be lost with its pods; set checkpoint.volumeClaimName';
  if (isFinishing(planned)) return 'does not grow, because it has finished its steps';
  const obstacle = growthObstacle(observed);
  if (obstacle !== undefined) return `does not grow while ${obstacle}`;
  if (pending?.state === 'Spare') {
    const growth = usesKueue(observed.status) ? 'asks Kueue for more' : `grows to ${pending.to}`;
    const wait = `once there has been room for ${Math.ceil(pending.afterMs / 1000)} s`;
    return `${growth} ${wait}; each growth in the last three hours doubles this wait`;
  }
  if (pending?.state === 'Stranded') return 'does not grow, because too few of its standby pods run for a larger size';
  if (usesKueue(observed.status)) {
    const when = seesNodes
      ? 'when a node is added and no other Workload waits, but not when quota becomes free'
      : 'only at its next admission, because the operator may not list nodes';
    return `asks Kueue for more ${when}; to make it ask now, suspend and resume it`;
  }
  if (planned.elastic?.standbyReleaseTime === undefined) return 'grows when its standby pods are scheduled';
  const when = seesNodes ? 'after an hour, or when a node is added' : 'after an hour';
  return `has deleted its standby pods, because those that got a node were too few for a larger size; it tries again ${when}`;
}

export function describeExclusion({ replicas, andFewer, message }: ExcludedSize): string {
  return andFewer
    ? `the job does not fit in the memory of ${replicas} or fewer workers, and will not try that again (${message})`
    : `the job cannot run on ${replicas} workers, and will not try that again (${message})`;
}
