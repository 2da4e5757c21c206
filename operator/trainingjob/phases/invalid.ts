import { conditionOf, warning } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import type { Observed } from '../observe.ts';
import { completeStatus } from '../status/status.ts';

/** A job whose spec cannot be used: says what to correct, and leaves everything else as it is. */
export function refuse(observed: Observed): Plan {
  const message = observed.problems.join('; ');
  const known = conditionOf(observed.status, 'Accepted');
  const status = completeStatus(observed, observed.status, [
    {
      type: 'Accepted',
      status: false,
      reason: 'Invalid',
      message: `correct the manifest and apply it again: ${message}`,
    },
  ]);
  const news = known?.status !== 'False' || known.message !== conditionOf(status, 'Accepted')?.message;
  return { actions: [], status, events: news ? [warning('Invalid', message)] : [] };
}
