import { conditionOf, warning } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import type { Observed } from '../observe.ts';
import { completeStatus } from '../status/status.ts';

/** Reports an invalid spec in the Accepted condition and takes no other action. */
export function rejectSpec(observed: Observed): Plan {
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
  const hasChanged = known?.status !== 'False' || known.message !== conditionOf(status, 'Accepted')?.message;
  return { actions: [], status, events: hasChanged ? [warning('Invalid', message)] : [] };
}
