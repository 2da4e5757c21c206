import assert from 'node:assert/strict';
import type { Change } from '../../kube/store.ts';
import type { StoredJob } from '../observe.ts';
import { wakeWaitingJobs } from './wake-ups.ts';

describe('wakeWaitingJobs', () => {
  const time = '2027-01-01T00:00:00Z';
  const jobOf = (name: string, status: object) => ({ metadata: { namespace: 'n', name }, status }) as StoredJob;
  const waiting = jobOf('waiting', { elastic: { replicas: 3, resizes: [], nodeCapacity: 3 } });
  const grown = (restarting: 'True' | 'False') =>
    jobOf('grown', {
      elastic: { replicas: 4, resizes: [{ time, from: 3, to: 4 }] },
      conditions: [
        { type: 'Admitted', status: 'True' },
        { type: 'Restarting', status: restarting },
      ],
    });

  /** Returns the keys of the jobs that are requeued after `change`. */
  function wokenBy(change: Change<StoredJob>): string[] {
    const woken: string[] = [];
    const store = { list: () => [waiting, jobOf('full', {})] };
    const jobs = { store, onChange: (listener: (change: Change<StoredJob>) => void) => listener(change) };
    const queue = { add: (key: string) => woken.push(key) };
    const clock = { nowMs: () => Date.parse(time) + 30_000 };
    wakeWaitingJobs(jobs as never, { onChange() {} } as never, queue as never, clock);
    return woken;
  }

  it('requeues the jobs that wait to grow once a job in Kueue has grown, or is deleted while it grows', () => {
    assert.deepEqual(wokenBy({ kind: 'update', before: grown('True'), object: grown('False') }), ['n/waiting']);
    assert.deepEqual(wokenBy({ kind: 'delete', object: grown('True') }), ['n/waiting']);
  });

  it('requeues no job for the other changes of such a job', () => {
    for (const restarting of ['True', 'False'] as const)
      assert.deepEqual(wokenBy({ kind: 'update', before: grown(restarting), object: grown(restarting) }), []);
  });
});
