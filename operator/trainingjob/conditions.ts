import { timestamp } from '@hayate/crds/object-meta.ts';
import type { Condition, ConditionType, Phase, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { EventContent } from '../kube/events.ts';
import type { ConditionReason } from './reasons.ts';

/** The status of a stored job, without validation. Use it only for jobs other than the one that is being reconciled. */
export const statusOf = ({ status }: { status?: unknown }) => (status ?? {}) as TrainingJobStatus;

export function conditionOf(status: TrainingJobStatus, type: ConditionType): Condition | undefined {
  return status.conditions?.find((condition) => condition.type === type);
}

export function isTrue(status: TrainingJobStatus, type: ConditionType): boolean {
  return conditionOf(status, type)?.status === 'True';
}

export function isFinished(status: TrainingJobStatus): boolean {
  return isTrue(status, 'Succeeded') || isTrue(status, 'Failed');
}

/**
 * Whether the job has completed a step. Before the first step, an error that looks like an outage of a service, such as
 * the image registry, may really be a misconfiguration.
 */
export function hasTrained({ progress, recovery }: TrainingJobStatus): boolean {
  // `recovery` is set only after all workers were ready. They may have failed before the operator read a step.
  return (progress?.step ?? 0) > 0 || recovery !== undefined;
}

/** When the job last began or stopped to train, in ms since the epoch. NaN before the first reconcile. */
export function runningChangedMs(status: TrainingJobStatus): number {
  return Date.parse(conditionOf(status, 'Running')?.lastTransitionTime ?? '');
}

/** Whether the job trains, or has trained after the RFC 3339 timestamp `time`. */
export function hasTrainedSince(status: TrainingJobStatus, time = ''): boolean {
  return isTrue(status, 'Running') || runningChangedMs(status) > Date.parse(time);
}

export function usesKueue(status: TrainingJobStatus): boolean {
  return conditionOf(status, 'Admitted') !== undefined;
}

export function isBetweenAttempts(status: TrainingJobStatus): boolean {
  return (status.attempt ?? 0) === 0 || isTrue(status, 'Suspended') || status.restarts?.nextTime !== undefined;
}

/** Whether an elastic job has ended an attempt to change its size, and does not train again yet. */
export function isResizing(status: TrainingJobStatus): boolean {
  return status.phase === 'Restarting' && conditionOf(status, 'Restarting')?.reason === 'Resized';
}

/**
 * Whether the last attempt ended because some of its pods were refused or could not be scheduled. For a job in Kueue,
 * the result stays true until the job has released its quota.
 */
export function endedForLackOfPods(status: TrainingJobStatus): boolean {
  const reason = conditionOf(status, 'Restarting')?.reason;
  return isBetweenAttempts(status) && (reason === 'PartiallyScheduled' || reason === 'PodsRefused');
}

/** A desired condition. {@link withConditions} adds the transition time and generation. */
export interface DesiredCondition {
  type: ConditionType;
  status: boolean;
  reason: ConditionReason;
  message: string;
}

export function startMessage(attempt: number, workers: number): string {
  return `attempt ${attempt} starts with ${workers === 1 ? '1 worker' : `${workers} workers`}`;
}

export const maxMessageLength = 2048;

/** These conditions appear in the status even when false, because a false value explains a blocked job or a risk. */
const reportedWhenFalse: ReadonlySet<ConditionType> = new Set<ConditionType>([
  'Accepted',
  'Admitted',
  'CheckpointsPersistent',
  'DependenciesMet',
  'InitialWeightsMatched',
  'Running',
]);

/**
 * Returns `status` with the desired conditions. `lastTransitionTime` changes only if a condition flips between true and
 * false. A new condition that is false is added only if its type is in {@link reportedWhenFalse}.
 */
export function withConditions(
  status: TrainingJobStatus,
  generation: number,
  nowMs: number,
  desired: readonly DesiredCondition[],
): TrainingJobStatus {
  const conditions = [...(status.conditions ?? [])];
  for (const { type, status: holds, reason, message } of desired) {
    const at = conditions.findIndex((condition) => condition.type === type);
    const before = conditions[at];
    if (before === undefined && !holds && !reportedWhenFalse.has(type)) continue;
    const value = holds ? 'True' : 'False';
    const condition: Condition = {
      type,
      status: value,
      observedGeneration: generation,
      lastTransitionTime: before?.status === value ? before.lastTransitionTime : timestamp(nowMs),
      reason,
      message: message.slice(0, maxMessageLength),
    };
    if (at < 0) conditions.push(condition);
    else conditions[at] = condition;
  }
  const next = { ...status, conditions };
  const phase = phaseOf(next);
  const others = conditions.filter(({ type }) => type !== 'Reconciling' && type !== 'Stalled');
  return { ...next, conditions: [...others, ...kstatusOf(next, phase)], phase };
}

/**
 * Returns the `Stalled` or `Reconciling` condition of the kstatus convention, if one applies. Helm and Flux consider a
 * job healthy if it has neither condition.
 */
function kstatusOf(status: TrainingJobStatus, phase: Phase): Condition[] {
  const validity = conditionOf(status, 'Accepted');
  const rejection = validity?.status === 'False' ? validity : undefined;
  const stall = phase === 'Failed' ? conditionOf(status, 'Failed') : rejection;
  const isSettled = phase === 'Running' || phase === 'Suspended' || phase === 'Succeeded';
  const cause = stall ?? (isSettled ? undefined : conditionOf(status, 'Running'));
  return cause === undefined ? [] : [{ ...cause, type: stall ? 'Stalled' : 'Reconciling', status: 'True' }];
}

function phaseOf(status: TrainingJobStatus): Phase {
  if (isTrue(status, 'Failed')) return 'Failed';
  if (isTrue(status, 'Succeeded')) return 'Succeeded';
  if (isTrue(status, 'Suspended')) return 'Suspended';
  // The Running condition of a refused job stays true after a worker has ended, so the counts must confirm it.
  const isTraining = isTrue(status, 'Running') && status.workers?.ready === status.workers?.desired;
  if (conditionOf(status, 'Accepted')?.status === 'False' && !isTraining) return 'Pending';
  if (conditionOf(status, 'DependenciesMet')?.status === 'False') return 'Waiting';
  if (conditionOf(status, 'Admitted')?.status === 'False') return 'Queued';
  if (isTrue(status, 'Running')) return 'Running';
  if (isTrue(status, 'Restarting')) return 'Restarting';
  return (status.attempt ?? 0) > 0 ? 'Starting' : 'Pending';
}

export const normal = (reason: string, message: string): EventContent => ({ type: 'Normal', reason, message });
export const warning = (reason: string, message: string): EventContent => ({ type: 'Warning', reason, message });

/** Whether the checkpoints are lost when rank 0's pod is deleted. Every resize deletes that pod. */
export function hasEphemeralCheckpoints(status: TrainingJobStatus): boolean {
  return conditionOf(status, 'CheckpointsPersistent')?.status === 'False';
}
