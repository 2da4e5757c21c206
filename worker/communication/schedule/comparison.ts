import type { ScheduleComparison } from '@hayate/crds/worker-report.ts';
import { type AllReducePlan, type LinkConstants } from '../types.ts';
import { computeSecondsOf, type Operation, predictUpdate } from './predict-step.ts';

/* Shows what scheduled all-reduce gives a job: its step time beside the times in FIFO order and without overlap. */

export interface OrderedJob {
  worldSize: number;
  isSharded: boolean;
  clipsByGlobalNorm: boolean;
  skipsNonFiniteSteps: boolean;
  gradientBuckets: number;
}

/** Explains why `communication.order` cannot affect a job on any network. Undefined if the order can matter. */
export function orderObstacle(job: OrderedJob): string | undefined {
  if (job.worldSize === 1) return 'the job has only one rank';
  if (job.isSharded) return 'a sharded job always sends first what is needed first';
  if (job.clipsByGlobalNorm) return 'the job clips gradients, so its update waits for all of them';
  if (job.skipsNonFiniteSteps) return 'training.maxSkippedSteps makes the update wait for all gradients';
  return job.gradientBuckets === 1 ? 'all gradients fit into one bucket' : undefined;
}

/** Returns the same work without overlap: each collective is awaited as soon as it is submitted. */
export function withoutOverlap(operations: readonly Operation[]): Operation[] {
  return operations.flatMap((each) => (each.kind === 'submit' ? [each, { ...each, kind: 'await' as const }] : [each]));
}

/** The priority order counts as a gain if FIFO order takes longer by more than this factor. */
const minGain = 1.01;

/**
 * Predicts a step in both orders and without overlap. A sharded job has only one order.
 * @param obstacle the result of {@link orderObstacle}
 */
export function compareSchedules(
  operations: readonly Operation[],
  plan: AllReducePlan,
  constants: LinkConstants,
  obstacle: string | undefined,
): ScheduleComparison {
  const secondsIn = (order: AllReducePlan['order'], work = operations) =>
    predictUpdate(work, { ...plan, order }, constants).seconds;
  const prioritySeconds = secondsIn('Priority');
  const fifoSeconds = secondsIn('FIFO');
  const isSharded = plan.buckets.some(({ phase }) => phase !== undefined);
  const gainsNothing = fifoSeconds <= minGain * prioritySeconds;
  const reason = obstacle ?? (gainsNothing ? networkReason(fifoSeconds, operations) : undefined);
  return {
    order: plan.order,
    prioritySeconds,
    ...(!isSharded && { fifoSeconds }),
    withoutOverlapSeconds: secondsIn('FIFO', withoutOverlap(operations)),
    computeSeconds: computeSecondsOf(operations),
    ...(reason !== undefined && !isSharded && { whyOrderGainsNothing: reason }),
  };
}

/** The network keeps up if waiting for it makes a step longer by at most this factor. */
const maxSlowdownWhileKeepingUp = 1.05;

function networkReason(fifoSeconds: number, operations: readonly Operation[]): string {
  if (fifoSeconds <= maxSlowdownWhileKeepingUp * computeSecondsOf(operations)) return 'the network keeps up';
  return 'the next forward pass can do little before the last gradients arrive';
}
