import assert from 'node:assert/strict';
import { apiVersion, resource } from '@hayate/crds/trainingjob.ts';
import { maxNamespaceJobs } from '@hayate/crds/worker-config.ts';
import { Store } from '../kube/store.ts';
import { namespaceJobsOf } from './namespace-jobs.ts';
import type { StoredJob } from './observe.ts';

describe('namespaceJobsOf', () => {
  const creationTimestamp = '2026-01-01T00:00:00Z';
  const store = (count: number): Store<StoredJob> => {
    const jobs = new Store<StoredJob>();
    for (let n = 0; n < count; n += 1) {
      const metadata = { name: `job-${n}`, namespace: n === 1 ? 'other' : 'n', uid: `u${n}`, creationTimestamp };
      jobs.put({ apiVersion, kind: resource.kind, metadata });
    }
    return jobs;
  };
  const me = { namespace: 'n', uid: 'u0' };

  it("lists the jobs in the namespace and this job's creation time", () => {
    assert.deepEqual(namespaceJobsOf(me, store(3), 'c'), {
      clusterUid: 'c',
      createdTime: creationTimestamp,
      jobUids: ['u0', 'u2'],
    });
  });

  it('returns undefined if data is missing or there are too many jobs', () => {
    assert.equal(namespaceJobsOf(me, store(3), undefined), undefined);
    assert.equal(namespaceJobsOf({ ...me, uid: 'gone' }, store(3), 'c'), undefined);
    assert.equal(namespaceJobsOf(me, store(maxNamespaceJobs + 2), 'c'), undefined);
  });
});
