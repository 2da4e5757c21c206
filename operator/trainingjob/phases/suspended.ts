import { accepted, isTrue, normal } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import type { Observed } from '../observe.ts';
import { type Removal, removePods } from '../removal.ts';
import { completeStatus, countWorkers } from '../status/status.ts';

/** Deletes all pods of a suspended job. */
export function suspend(observed: Observed, job: Job): Plan {
  const { status, pods } = observed;
  const { startTime: _start, ...stopped } = status;
  const why = { reason: 'Suspended', message: 'spec.suspend is true; all workers are deleted' } as const;
  const { nextTime: _, ...restarts } = { counted: 0, ...status.restarts };
  const isStopped = isTrue(status, 'Suspended');
  const { overdue, ...removal }: Removal = isStopped ? removePods(observed, job, pods) : { actions: [] };
  const next = completeStatus(observed, { ...stopped, restarts, workers: countWorkers(observed, job) }, [
    accepted,
    overdue ?? { type: 'Running', status: false, ...why },
    { type: 'Restarting', status: false, ...why },
    { type: 'Suspended', status: true, ...why },
  ]);
  const events = isStopped ? [] : [normal('Suspended', why.message)];
  return { ...removal, status: next, events };
}
