import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { describeStraggler } from '@hayate/crds/worker-config.ts';
import type { EventContent } from '../../kube/events.ts';
import { conditionOf, type DesiredCondition, isTrue, warning } from '../conditions.ts';
import type { Observed } from '../observe.ts';

const reasons = { data: 'SlowData', compute: 'SlowCompute' } as const;

/** Without a report of the running attempt, as after an operator restart, the condition is left unchanged. */
export function stragglerCondition(
  { report, status }: Observed,
  desired: readonly DesiredCondition[],
): DesiredCondition[] {
  const hasEnded = !(desired.find(({ type }) => type === 'Running')?.status ?? isTrue(status, 'Running'));
  if (!hasEnded && report?.attempt !== status.attempt) return [];
  const straggler = hasEnded ? undefined : report?.straggler;
  return straggler === undefined
    ? [{ type: 'Straggler', status: false, reason: 'NoStraggler', message: 'no rank delays the others' }]
    : [{ type: 'Straggler', status: true, reason: reasons[straggler.cause], message: describeStraggler(straggler) }];
}

export function stragglerEvents(before: TrainingJobStatus, after: TrainingJobStatus): EventContent[] {
  const condition = conditionOf(after, 'Straggler');
  const isNew = condition?.status === 'True' && condition.message !== conditionOf(before, 'Straggler')?.message;
  return isNew ? [warning('Straggler', condition.message)] : [];
}
