import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { knownReason, warningConditions } from '@hayate/crds/warnings.ts';
import type { EventContent } from '../../kube/events.ts';
import { conditionOf, type DesiredCondition, warning } from '../conditions.ts';
import type { Observed } from '../observe.ts';

const types = [...new Set(Object.values(warningConditions))];

/**
 * Converts the workers' warnings to conditions. Only a report without the warning clears its condition, so it outlasts
 * a restart and the end of the job.
 */
export function workerWarningConditions({ report, status }: Observed): DesiredCondition[] {
  if (report === undefined || report.attempt !== status.attempt) return [];
  return types.map((type) => {
    const raised = report.warnings.filter(({ reason }) => warningConditions[knownReason(reason)] === type);
    const message = raised.map((each) => each.message).join('; ');
    return raised[0] === undefined
      ? { type, status: false, reason: 'Resolved', message: `attempt ${report.attempt} does not have this problem` }
      : { type, status: true, reason: knownReason(raised[0].reason), message };
  });
}

export function workerWarningEvents(before: TrainingJobStatus, after: TrainingJobStatus): EventContent[] {
  return types.flatMap((type) => {
    const condition = conditionOf(after, type);
    const isNew = condition?.status === 'True' && condition.message !== conditionOf(before, type)?.message;
    return isNew ? [warning(condition.reason, condition.message)] : [];
  });
}
