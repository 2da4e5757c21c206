/** Reads what `decideSize` needs from the observed state of an elastic job. */
import type { ExcludedSize } from '@hayate/crds/elastic.ts';
import type { Failure, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { hasEnded, hostnameLabel, type Pod } from '../../kube/core.ts';
import {
  conditionOf,
  hasEphemeralCheckpoints,
  isBetweenAttempts,
  isTrue,
  runningChangedMs,
  usesKueue,
} from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import { podName } from '../desired/pod.ts';
import { usableSizes } from '../desired/size.ts';
import { movesSinceTraining, suspectedNodeOf } from '../failure/avoided-nodes.ts';
import { lossOfNode, lossOfPodNode, nodeLossDetectionMs } from '../failure/lost-nodes.ts';
import { isOlder, waitsToGrow } from '../gang/waiting-jobs.ts';
import { schedulingFailureOf } from '../kubernetes-messages.ts';
import type { Observed } from '../observe.ts';
import { isGrowingInQueue } from '../other-jobs.ts';
import { capacityFor, withoutPinnedNode } from '../placement/competition.ts';
import { isActive } from '../placement/membership.ts';
import { strandedClaimOf } from '../placement/volumes.ts';
import { scheduledMs } from '../startup.ts';
import { isMember } from '../status/status.ts';
import { attemptOf, indexOf } from '../worker-pod.ts';
import type { SizeFacts } from './decide.ts';

/** Each attempt to grow the job within this window doubles the delay before the job may grow again. */
const growthWindowMs = 3 * 3_600_000;
/** Repeated evictions or pod deletions within this window shorten the delay before the job shrinks. */
const disruptionWindowMs = 1_800_000;
/** Each older job that waits to grow delays this job's growth. No more than this many count, to bound the delay. */
const maxOlderCompetitors = 12;

export interface QueueOffer extends Pick<SizeFacts, 'admitted'> {
  /**
   * Whether other Kueue Workloads are waiting for quota. To grow, this job must go back into the queue, where those
   * Workloads could take its quota.
   */
  isContended: () => boolean;
}

export function sizeFacts(observed: Observed, job: Job, offer?: QueueOffer): SizeFacts {
  const { status, nowMs } = observed;
  const { replicas, minReplicas = replicas } = job.spec.workers;
  const { resizes = [], excluded } = status.elastic ?? {};
  const isWithin = (windowMs: number, time: string) => nowMs - Date.parse(time) < windowMs;
  // If a job tried to grow but got no new workers, the resize is recorded with equal sizes, such as 3 → 3.
  const attemptedGrowths = resizes.filter(({ from, to }) => to >= from);
  const disruptions = (status.failures ?? []).filter((failure) => ['evicted', 'podDeleted'].includes(failure.class));
  // If some workers are still unscheduled after `holdMs`, all of the job's pods are deleted. So if the job is going to
  // shrink, it must shrink before then.
  const holdMs = job.spec.limits.startupSeconds * 1000;
  const spare = canGrow(status) && replicas !== job.maxReplicas ? roomForMoreWorkers(observed, job, offer) : 0;
  const competitors = spare > 0 && usesKueue(status) ? observed.otherJobs().filter(waitsToGrow) : [];
  const olderCompetitors = competitors.filter((other) => isOlder(other, observed.stored));
  return {
    replicas,
    sizes: usableSizes(minReplicas, job.maxReplicas ?? replicas, excluded),
    admitted: offer?.admitted,
    placed: placedWorkers(observed, replicas),
    spare,
    olderCompetitors: Math.min(olderCompetitors.length, maxOlderCompetitors),
    holdMs,
    startupMs: startupMsOf(status),
    abortedStartMs: abortedStartMsOf(status),
    recentGrowths: attemptedGrowths.filter(({ time }) => isWithin(growthWindowMs, time)).length,
    recentDisruptions: disruptions.filter(({ time }) => isWithin(disruptionWindowMs, time)).length,
  };
}

/** The job's startup time. Uses rank 0's time to the first step if known, or else the time until `Running`. */
function startupMsOf(status: TrainingJobStatus): number | undefined {
  const phases = status.progress?.timeToFirstStep;
  if (phases !== undefined) return 1000 * Object.values(phases).reduce((sum, seconds) => sum + Number(seconds), 0);
  if (!isTrue(status, 'Running')) return undefined;
  return runningChangedMs(status) - Date.parse(status.attemptStartTime ?? '') || 0;
}

function abortedStartMsOf({ failures, startTime = '' }: TrainingJobStatus): number | undefined {
  const first = failures?.at(-1);
  // A failure due to a lost node is recorded late. Subtract the time that Kubernetes takes to notice the loss.
  return first && (Date.parse(first.time) - nodeLossDetectionMs - Date.parse(startTime) || 0);
}

/**
 * If some workers cannot be scheduled, returns the number of workers that are scheduled. Returns undefined if no worker
 * is missing, or if the cause is not a lack of nodes or quota.
 */
function placedWorkers(observed: Observed, size: number): number | undefined {
  const { status, pods, nodes, nowMs } = observed;
  if (isBetweenAttempts(status) || isTrue(status, 'Running')) return undefined;
  const isLost = (pod: Pod) => lossOfPodNode(pod, nodes) !== undefined;
  const willFreeItsNode = (pod: Pod) => Date.parse(pod.metadata.deletionTimestamp ?? '') > nowMs && !isLost(pod);
  if (pods.some(willFreeItsNode)) return undefined;

  const members = pods.filter((pod) => isMember(pod, status, size) && isActive(pod));
  const isCreatingPods = members.length < size && conditionOf(status, 'Running')?.reason !== 'QuotaExceeded';
  if (isCreatingPods) return undefined;

  // If rank 0's pod has survived a restart and holds the only checkpoints, do not shrink: a resize deletes that pod.
  const isSurvivingRank0 = (pod: Pod) => indexOf(pod) === 0 && attemptOf(pod) !== status.attempt && !isLost(pod);
  if (hasEphemeralCheckpoints(status) && members.some(isSurvivingRank0)) return undefined;

  const pending = members.filter((pod) => scheduledMs(pod) === undefined);
  const stuck = members.filter((pod) => hasReturnedInVain(observed, pod));
  const placed = members.filter((pod) => !pending.includes(pod) && !stuck.includes(pod) && !isLost(pod)).length;
  const lacksNode = members.length < size || pending.length > 0 || stuck.length > 0;
  const isShort = lacksNode && pending.every((pod) => isReasonToShrink(pod, observed));
  return isShort ? placed : undefined;
}

/**
 * Whether a pod is back on the only node on which a worker has been stuck for `limits.startupSeconds`. No other node
 * has room then, so a smaller size is the job's one way to leave this node.
 */
function hasReturnedInVain({ job, status }: Observed, pod: Pod): boolean {
  const moves = movesSinceTraining(status);
  const [latest] = moves;
  if (latest?.attempt !== attemptOf(pod) - 1 || latest.pod !== podName(job!, indexOf(pod), latest.attempt))
    return false;
  const idleMs = Date.parse(latest.time) - runningChangedMs(status);
  const isAlwaysHere = moves.every((move) => suspectedNodeOf(move) === pod.spec.nodeName);
  return isAlwaysHere && idleMs >= 1000 * job!.spec.limits.startupSeconds;
}

/** Whether the job can drop its unschedulable pods by shrinking, instead of reusing a node where it has failed. */
export function canShrinkInstead(observed: Observed, job: Job, members: readonly Pod[]): boolean {
  const unschedulable = members.filter((pod) => schedulingFailureOf(pod) !== undefined);
  const canShrink = canShrinkBy(observed.status, job, unschedulable.length);
  return canShrink && unschedulable.every((pod) => isReasonToShrink(pod, observed));
}

/** Whether the job is elastic, and can continue from its checkpoint with `workers` fewer workers. */
export function canShrinkBy(status: TrainingJobStatus, job: Job, workers: number): boolean {
  const { replicas, minReplicas = replicas } = job.spec.workers;
  return job.maxReplicas !== undefined && !hasEphemeralCheckpoints(status) && replicas - workers >= minReplicas;
}

/** Whether a pending pod is unschedulable, and the job could run without it. */
function isReasonToShrink(pod: Pod, observed: Observed): boolean {
  const failure = schedulingFailureOf(pod);
  if (failure === undefined) return false;
  // Do not shrink if rank 0 cannot reach its volume, because a smaller job would need the same volume.
  if (indexOf(pod) === 0 && (failure.blamesVolume || strandedClaimOf(pod, observed) !== undefined)) return false;
  // If Kueue assigned this pod to a specific node, do not shrink. Kueue, not the operator, then picks the next size.
  const isPinnedByKueue = isTrue(observed.status, 'Admitted') && Boolean(pod.spec.nodeSelector?.[hostnameLabel]);
  return !isPinnedByKueue;
}

/** Whether the last step is done. The job may still be validating and exporting its model. */
export function isFinishing({ workers, progress }: TrainingJobStatus): boolean {
  return Boolean(workers?.succeeded) || (progress !== undefined && progress.step >= progress.totalSteps);
}

/** Whether the job may grow. Growing restarts all workers, so the checkpoints must be on persistent storage. */
export function canGrow(status: TrainingJobStatus): boolean {
  return isTrue(status, 'Running') && !isFinishing(status) && !hasEphemeralCheckpoints(status);
}

/** Says what keeps the job from growing even if there is room for more workers. Undefined if nothing does. */
export function growthObstacle({ status, pods, nodes, pollAnswers }: Observed): string | undefined {
  // Do not grow while the workers may be unable to save their checkpoint.
  if (isTrue(status, 'CheckpointOverdue')) return 'it cannot write checkpoints (see the condition CheckpointOverdue)';
  const outage = pollAnswers.find((answer) => answer.outage !== undefined)?.outage;
  if (outage !== undefined) return `a worker cannot reach ${outage.service === 'DNS' ? 'DNS' : 'the storage'}`;
  // Do not grow while a worker is on a cordoned or lost node. Growing recreates all pods, and the worker's new pod
  // could not be scheduled on that node.
  const workers = pods.filter(isActive);
  const lost = workers.find((pod) => lossOfPodNode(pod, nodes) !== undefined);
  if (lost !== undefined) return `its node ${lost.spec.nodeName} is unreachable or not ready`;
  const cordoned = workers.find((pod) => nodes?.get(`/${pod.spec.nodeName}`)?.spec?.unschedulable);
  return cordoned && `its node ${cordoned.spec.nodeName} is cordoned; uncordon or drain that node`;
}

/**
 * How many workers the job may try to add. Without Kueue, this is the number of running standby pods. A standby pod is
 * an idle placeholder that reserves room for one more worker.
 */
function roomForMoreWorkers(observed: Observed, job: Job, offer: QueueOffer | undefined): number {
  const { status, standby, nodes } = observed;
  if (growthObstacle(observed) !== undefined) return 0;
  // A Kueue job has no standby pods that would show how much room there is. If nodes were added to the cluster, ask for
  // the maximum number of workers. Kueue then admits as many workers as fit.
  if (isTrue(status, 'Admitted')) {
    const mayAsk = hasNewNodes(observed) && !offer?.isContended() && hasUnclaimedRoom(observed);
    return mayAsk ? job.maxReplicas! : 0;
  }
  const holdsNode = (pod: Pod) => isActive(pod) && pod.status?.phase === 'Running' && !lossOfPodNode(pod, nodes);
  return standby.filter(holdsNode).length;
}

/** Whether more of this job's workers fit on the nodes now than the count in `status.elastic.nodeCapacity`. */
export function hasNewNodes(observed: Observed): boolean {
  return (nodeCapacityOf(observed) ?? 0) > (observed.status.elastic?.nodeCapacity ?? Infinity);
}

/** Whether the nodes have room for one more worker. False if another Kueue job is growing and may take that room. */
function hasUnclaimedRoom(observed: Observed): boolean {
  const { pods, otherPods, otherJobs, nowMs } = observed;
  const tenants = [...pods, ...otherPods()].filter((pod) => !hasEnded(pod));
  return (nodeCapacityOf(observed, tenants) ?? 0) > 0 && !otherJobs().some((other) => isGrowingInQueue(other, nowMs));
}

/** How many of the job's workers would fit on the healthy nodes, assuming that `tenants` are the only pods there. */
export function nodeCapacityOf({ pods, nodes }: Observed, tenants: readonly Pod[] = []): number | undefined {
  const worker = pods.find(isActive);
  if (worker === undefined || nodes === undefined) return undefined;
  const up = nodes.list().filter(({ metadata }) => lossOfNode(nodes, metadata.name) === undefined);
  const byNode = Map.groupBy(tenants, ({ spec }) => spec.nodeName);
  const spec = withoutPinnedNode(worker.spec);
  return up.reduce((sum, node) => sum + capacityFor(spec, node, byNode.get(node.metadata.name)), 0);
}

/**
 * Returns the worker count to avoid after a failure. If memory ran out, smaller counts are avoided too, because each
 * worker would then need even more memory.
 */
export function exclusionAfter({ class: kind, reason, message }: Failure, replicas: number): ExcludedSize | undefined {
  const lacksMemory = kind === 'outOfMemory' || ['OOMKilled', 'MemoryBudget'].includes(reason);
  return lacksMemory || reason === 'UnevenBatch' ? { replicas, andFewer: lacksMemory, message } : undefined;
}
