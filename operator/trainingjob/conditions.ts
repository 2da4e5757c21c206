import { timestamp } from '@hayate/crds/object-meta.ts';
import type { Condition, ConditionType, Phase, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { EventContent } from '../kube/events.ts';

export function conditionOf(status: TrainingJobStatus, type: ConditionType): Condition | undefined {
  return status.conditions?.find((condition) => condition.type === type);
}

export function isTrue(status: TrainingJobStatus, type: ConditionType): boolean {
  return conditionOf(status, type)?.status === 'True';
}

/** True once a job has ended for good; nothing starts it again. */
export function isFinished(status: TrainingJobStatus): boolean {
  return isTrue(status, 'Succeeded') || isTrue(status, 'Failed');
}

/** A condition that a planner wants; time and generation are added by {@link withConditions}. */
export interface Wanted {
  type: ConditionType;
  status: boolean;
  reason: string;
  message: string;
}

export const accepted: Wanted = { type: 'Accepted', status: true, reason: 'Valid', message: 'the spec is valid' };

/** Says that an attempt starts, and with how many workers. */
export function startMessage(attempt: number, workers: number): string {
  return `attempt ${attempt} starts with ${workers === 1 ? '1 worker' : `${workers} workers`}`;
}

const maxMessageLength = 2048;

/** Conditions that inform the user even when they are false: why nothing runs, or what will be lost. */
const telling: ReadonlySet<ConditionType> = new Set<ConditionType>([
  'Accepted',
  'CheckpointsKept',
  'InitialWeightsFit',
  'Running',
]);

/**
 * Sets conditions; lastTransitionTime moves only when a status does. A condition that was never true is not added as
 * false, except those in {@link telling}.
 */
export function withConditions(
  status: TrainingJobStatus,
  generation: number,
  nowMs: number,
  wanted: readonly Wanted[],
): TrainingJobStatus {
  const conditions = [...(status.conditions ?? [])];
  for (const { type, status: holds, reason, message } of wanted) {
    const at = conditions.findIndex((condition) => condition.type === type);
    const before = conditions[at];
    if (before === undefined && !holds && !telling.has(type)) continue;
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
  return { ...next, phase: phaseOf(next) };
}

/** The printable summary of the conditions. */
function phaseOf(status: TrainingJobStatus): Phase {
  if (isTrue(status, 'Failed')) return 'Failed';
  if (isTrue(status, 'Succeeded')) return 'Succeeded';
  if (isTrue(status, 'Suspended')) return 'Suspended';
  if (isTrue(status, 'Running')) return 'Running';
  if (isTrue(status, 'Restarting')) return 'Restarting';
  return (status.attempt ?? 0) > 0 ? 'Starting' : 'Pending';
}

/** Events that say what a plan has decided. */
export const normal = (reason: string, message: string): EventContent => ({ type: 'Normal', reason, message });
export const warning = (reason: string, message: string): EventContent => ({ type: 'Warning', reason, message });
