/** Reads what `decideSize` needs from the observed state of an elastic job. */
import type { ExcludedSize } from '@hayate/crds/elastic.ts';
import type { Failure } from '@hayate/crds/trainingjob.ts';
import { hostnameLabel, type Pod } from '../../kube/core.ts';
import { conditionOf, isBetweenAttempts, isTrue } from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import { usableSizes } from '../desired/size.ts';
import { lossOf } from '../failure/lost-nodes.ts';
import { schedulingFailureOf } from '../kubernetes-messages.ts';
import type { Observed } from '../observe.ts';
import { capacityFor } from '../placement/competition.ts';
import { isActive } from '../placement/membership.ts';
import { isOnLostNode } from '../removal.ts';
import { attemptOf, indexOf } from '../restart.ts';
import { scheduledMs } from '../startup.ts';
import { isMember } from '../status/status.ts';
import type { SizeFacts } from './decide.ts';

const maxPatienceMs = 60_000;
/** The times within which earlier growths and disruptions, respectively, damp the next resize. */
const growthWindowMs = 3 * 3_600_000;
const disruptionWindowMs = 1_800_000;

/** @param admitted see {@link SizeFacts.admitted} */
export function sizeFacts(observed: Observed, job: Job, admitted?: number): SizeFacts {
  const { status, nowMs } = observed;
  const { replicas, minReplicas = replicas } = job.spec.workers;
  const { resizes = [], excluded } = status.elastic ?? {};
  const disruptions = (status.failures ?? []).filter((failure) => ['evicted', 'podDeleted'].includes(failure.class));
  const readyMs = Date.parse(conditionOf(status, 'Running')?.lastTransitionTime ?? '');
  return {
    replicas,
    sizes: usableSizes(minReplicas, job.maxReplicas ?? replicas, excluded),
    admitted,
    placed: placedWorkers(observed, replicas),
    spare: canGrow(observed) ? spareWorkers(observed, job) : 0,
    // A partially scheduled job releases its nodes after startupSeconds.
    patienceMs: Math.min(maxPatienceMs, job.spec.limits.startupSeconds * 500),
    startupMs: readyMs - Date.parse(status.attemptStartTime ?? '') || 0,
    recentGrowths: resizes.filter(({ from, to, time }) => to > from && nowMs - Date.parse(time) < growthWindowMs)
      .length,
    recentDisruptions: disruptions.filter(({ time }) => nowMs - Date.parse(time) < disruptionWindowMs).length,
  };
}

/** Undefined unless each of the other workers is unschedulable, or refused by a ResourceQuota. */
function placedWorkers({ status, pods, nodes, nowMs }: Observed, size: number): number | undefined {
  if (isBetweenAttempts(status) || isTrue(status, 'Running')) return undefined;
  const isLost = (pod: Pod) => isOnLostNode(pod) || lossOf(nodes, pod.spec.nodeName) !== undefined;
  const isVacating = (pod: Pod) => Date.parse(pod.metadata.deletionTimestamp ?? '') > nowMs && !isLost(pod);
  if (pods.some(isVacating)) return undefined;
  const members = pods.filter((pod) => isMember(pod, status, size) && isActive(pod));
  if (members.length < size && conditionOf(status, 'Running')?.reason !== 'QuotaExceeded') return undefined;
  const pending = members.filter((pod) => scheduledMs(pod) === undefined);
  // A resize replaces all pods, so a rank 0 that has survived with the only checkpoints keeps waiting for the others.
  const hasSurvived = (pod: Pod) => indexOf(pod) === 0 && attemptOf(pod) !== status.attempt && !isLost(pod);
  if (conditionOf(status, 'CheckpointsPersistent')?.status === 'False' && members.some(hasSurvived)) return undefined;
  const lacksNode = (pod: Pod) => {
    const failure = schedulingFailureOf(pod);
    // A smaller job would need the same volume for its rank 0.
    if (failure === undefined || (failure.blamesVolume && indexOf(pod) === 0)) return false;
    // If Kueue has pinned a pod, it also decides on the next size.
    return !(isTrue(status, 'Admitted') && pod.spec.nodeSelector?.[hostnameLabel]);
  };
  const placed = members.filter((pod) => !pending.includes(pod) && !isLost(pod)).length;
  return pending.every(lacksNode) && placed < size ? placed : undefined;
}

/** Growing restarts all workers from the checkpoint that they save, which is pointless after the last step. */
export function canGrow({ status }: Observed): boolean {
  const { workers, progress } = status;
  const isFinishing = Boolean(workers?.succeeded) || (progress !== undefined && progress.step >= progress.totalSteps);
  return isTrue(status, 'Running') && !isFinishing && conditionOf(status, 'CheckpointsPersistent')?.status !== 'False';
}

function spareWorkers(observed: Observed, job: Job): number {
  const { status, standby, nodes } = observed;
  if (!isTrue(status, 'Admitted'))
    return standby.filter(
      (pod) => isActive(pod) && pod.status?.phase === 'Running' && !lossOf(nodes, pod.spec.nodeName),
    ).length;
  // A queued job may have no pod beyond its admission. It asks for its full size, and Kueue answers with what is free.
  const hasNewNodes = (nodeCapacityOf(observed) ?? 0) > (status.elastic?.nodeCapacity ?? Infinity);
  return hasNewNodes ? (job.maxReplicas ?? 0) : 0;
}

/** How many of the job's workers would fit on the nodes that are up, if those were empty. */
export function nodeCapacityOf({ pods, nodes }: Observed): number | undefined {
  const worker = pods.find(isActive);
  if (worker === undefined || nodes === undefined) return undefined;
  const { [hostnameLabel]: _pinned, ...nodeSelector } = worker.spec.nodeSelector ?? {};
  const up = nodes.list().filter(({ metadata }) => lossOf(nodes, metadata.name) === undefined);
  return up.reduce((sum, node) => sum + capacityFor({ ...worker.spec, nodeSelector }, node), 0);
}

/** What a failure says about the size at which it happened. Fewer workers need more memory each. */
export function exclusionAfter({ class: kind, reason, message }: Failure, replicas: number): ExcludedSize | undefined {
  const lacksMemory =
    ['outOfMemory', 'memoryPlanInfeasible'].includes(kind) || ['OOMKilled', 'MemoryBudget'].includes(reason);
  return lacksMemory || reason === 'UnevenBatch' ? { replicas, andFewer: lacksMemory, message } : undefined;
}
