import {
  describeResize,
  type ElasticStatus,
  type ExcludedSize,
  maxElasticEntries,
  type Resize,
} from '@hayate/crds/elastic.ts';
import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import {
  conditionOf,
  endedForLackOfPods,
  hasEphemeralCheckpoints,
  hasTrained,
  hasTrainedSince,
  isBetweenAttempts,
  isFinished,
  isTrue,
  normal,
  usesKueue,
  warning,
} from '../conditions.ts';
import { type Plan, withRequeue } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import { movesSinceTraining, suspectedNodeOf } from '../failure/avoided-nodes.ts';
import type { Observed } from '../observe.ts';
import { restart, waitForNextAttempt } from '../status/end-attempt.ts';
import { isImageTooNew } from '../worker-image.ts';
import { decideSize, minPatienceMs, type SizeChange } from './decide.ts';
import { exclusionAfter, nodeCapacityOf, type QueueOffer, sizeFacts } from './facts.ts';
import { describeExclusion, withFinalSize, withSizeReported } from './report.ts';
import { endStandbyPause, releaseStandbyPods } from './standby.ts';

/** The CRD's limit on the length of a resize's message. */
const maxMessageLength = 1024;

/** Resizes an elastic job if a resize is due. `plan` is what the job would do at its current size. */
export function resizeIfDue(observed: Observed, job: Job, plan: Plan, offer: QueueOffer | undefined): Plan {
  const isElastic = job.maxReplicas !== undefined && !job.spec.suspend;
  const next = isElastic ? withSizeDecision(observed, job, plan, offer) : withFullSizeRestored(observed, job, plan);
  return isFinished(next.status) ? withFinalSize(observed, job, next) : next;
}

/**
 * Resizes the job to the size that {@link decideSize} chooses, once the decision's delay (`afterMs`) has passed. Until
 * then, the job follows `plan`.
 */
function withSizeDecision(observed: Observed, job: Job, plan: Plan, offer: QueueOffer | undefined): Plan {
  const report = (next: Plan) => withSizeReported(observed, job, next);
  const exclusion = newExclusion(observed, job, plan);
  if (exclusion !== undefined) return report(leaveFailedSize(observed, job, plan, exclusion));

  const decision = decideSize(sizeFacts(observed, job, offer));
  const endsAttempt = isBetweenAttempts(plan.status) && !isBetweenAttempts(observed.status);
  // If `plan` would end the attempt because some pods are missing, shrink the job to the pods that it has instead.
  const releasesPods = endsAttempt && endedForLackOfPods(plan.status);
  if (releasesPods && decision.state === 'Short') return report(resize(observed, job, decision));
  if (endsAttempt || isFinished(plan.status)) return plan;

  // A job that cannot start again must not stop in order to grow.
  const mustNotGrow = decision.state === 'Spare' && isImageTooNew(observed.status, job);
  if (decision.state === 'Steady' || mustNotGrow) return report(endStandbyPause(observed, plan));
  // Name the timer after the target size, so that the delay restarts only if the target size or the state changes.
  const timer = decision.state === 'Stranded' ? decision.state : `${decision.state} ${decision.to}`;
  const elapsedMs = -observed.timeLeft(timer, 0);
  const delayLeftMs = decision.afterMs - elapsedMs;
  const settlingMs = decision.state === 'Short' ? nodesSettleInMs(observed, decision) : 0;
  const leftMs = Math.max(delayLeftMs, settlingMs);
  if (leftMs > 0) return withRequeue(withSizeReported(observed, job, plan, decision), leftMs);
  return report(decision.state === 'Stranded' ? releaseStandbyPods(observed, plan) : resize(observed, job, decision));
}

/**
 * Returns how long a job in Kueue must still wait before it shrinks, so that the scheduler can try a newly added node.
 * A job that has shrunk grows again only if the cluster's capacity rises later. If the job shrank right after a node
 * was added, that node would not count as a later rise, and the job would never grow onto it.
 */
function nodesSettleInMs(observed: Observed, { afterMs }: SizeChange): number {
  if (!usesKueue(observed.status)) return 0;
  const sinceCapacityChangedMs = -observed.timeLeft(`Capacity ${nodeCapacityOf(observed)}`, 0);
  return Math.min(afterMs, minPatienceMs) - sinceCapacityChangedMs;
}

/**
 * Whether the job is about to shrink to its already scheduled pods. A job that is about to shrink keeps these pods,
 * even if other jobs are waiting for their nodes.
 */
export function isShrinking(observed: Observed): boolean {
  const { job } = observed;
  return job?.maxReplicas !== undefined && decideSize(sizeFacts(observed, job)).state === 'Short';
}

/**
 * Resets a suspended job to its full size. Also forgets the sizes at which the job has failed (`elastic.excluded`),
 * because these sizes may work after the user has edited the suspended job.
 */
function withFullSizeRestored(observed: Observed, job: Job, plan: Plan): Plan {
  const { elastic } = plan.status;
  if (elastic === undefined || isFinished(plan.status)) return plan;
  const from = elastic.replicas;
  const to = job.maxReplicas ?? job.spec.workers.replicas;
  const entry = { time: timestamp(observed.nowMs), from, to, message: 'the job was suspended' };
  const resizes = from === to ? elastic.resizes : [entry, ...elastic.resizes].slice(0, maxElasticEntries);
  return withSizeReported(observed, job, { ...plan, status: { ...plan.status, elastic: { replicas: to, resizes } } });
}

/** If the job has just failed because it has too few workers, returns the size to avoid from now on. */
function newExclusion({ status }: Observed, job: Job, { status: planned }: Plan): ExcludedSize | undefined {
  const { replicas } = job.spec.workers;
  const latest = planned.failures?.[0];
  if (latest === undefined || latest.attempt !== status.attempt || isBetweenAttempts(status)) return undefined;
  if (replicas === job.maxReplicas || conditionOf(planned, 'Failed')?.reason === 'FailurePolicy') return undefined;
  const triesSmallerPlan = planned.memoryRetries?.[0]?.attempt === status.attempt;
  return triesSmallerPlan ? undefined : exclusionAfter(latest, replicas);
}

/**
 * Resizes a job that has failed because of its size, instead of restarting or failing the job as `plan` would. The
 * failure is recorded in the status, but does not count towards `maxRestarts`.
 */
function leaveFailedSize(observed: Observed, job: Job, plan: Plan, exclusion: ExcludedSize): Plan {
  const { status } = observed;
  const { replicas } = job.spec.workers;
  const excluded = [exclusion, ...(status.elastic?.excluded ?? [])].slice(0, maxElasticEntries);
  const elastic = { resizes: [], ...status.elastic, replicas, excluded };
  const failed = { ...observed, status: { ...status, failures: plan.status.failures!, elastic } };
  return resize(failed, job, decideSize(sizeFacts(failed, job)) as SizeChange);
}

/** Resizes the job by ending its attempt. The workers save a checkpoint as they stop. No restart is counted. */
function resize(observed: Observed, job: Job, { state, to }: SizeChange): Plan {
  const { status, nowMs } = observed;
  const losesSteps = hasEphemeralCheckpoints(status) && hasTrained(status);
  const cause = causeOf(state, status);
  const reasons = losesSteps ? `${stepsLostWarning}; ${cause}` : cause;
  const resizes = resizesWith(status, {
    time: timestamp(nowMs),
    from: job.spec.workers.replicas,
    to,
    message: reasons,
  });
  const { excluded } = status.elastic ?? {};
  const elastic: ElasticStatus = { replicas: to, resizes, ...(excluded && { excluded }) };

  const message = describeResize(resizes[0]!);
  const eventOf = state === 'Excluded' || losesSteps ? warning : normal;
  const events = [eventOf(state === 'Excluded' ? 'SizeExcluded' : 'Resized', message)];
  if (isBetweenAttempts(status))
    return { actions: [], status: { ...status, elastic }, events, wait: waitForNextAttempt(status, 0) };
  return { ...restart({ ...observed, status: { ...status, elastic } }, job, 'Resized', message), events };
}

const stepsLostWarning =
  'training starts again from step 0, because the checkpoints were in the pod of rank 0 (set checkpoint.volumeClaimName)';

function causeOf(state: SizeChange['state'], status: TrainingJobStatus): string {
  switch (state) {
    case 'Excluded':
      return describeExclusion(status.elastic!.excluded![0]!);
    case 'Admitted':
      return 'that is what Kueue has admitted';
    case 'Short': {
      const [move] = movesSinceTraining(status);
      const stuck = move ? `; a worker was stuck on node ${suspectedNodeOf(move)}: ${move.message}` : '';
      return `the other workers cannot be placed (${conditionOf(status, 'Running')?.message})${stuck}`;
    }
    case 'Spare':
      return isTrue(status, 'Admitted')
        ? 'nodes were added, so the job asks Kueue for its full size, and may get less'
        : 'more workers can be scheduled';
  }
}

/**
 * Adds an entry to the job's list of resizes. If the job has grown but not trained since, the new entry is merged into
 * the previous entry. For example, 3 → 4 and 4 → 3 become 3 → 3, because the job never ran with 4 workers.
 */
function resizesWith(status: TrainingJobStatus, entry: Resize): Resize[] {
  const resizes = status.elastic?.resizes ?? [];
  const [latest, ...earlier] = resizes;
  const isUntriedGrowth = latest !== undefined && latest.to > latest.from && !hasTrainedSince(status, latest.time);
  // A growth that has cost nodes keeps its entry, since that entry delays the next growth.
  const isCorrection = isUntriedGrowth && entry.to >= latest.from;
  const from = isCorrection ? latest.from : entry.from;
  const added = { ...entry, from, message: entry.message.slice(0, maxMessageLength) };
  return [added, ...(isCorrection ? earlier : resizes)].slice(0, maxElasticEntries);
}
