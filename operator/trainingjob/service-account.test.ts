import assert from 'node:assert/strict';
import { serviceAccountProblem } from './service-account.ts';
import { SimulatedCluster, specOf } from './testing/simulated-cluster.ts';

function reconciled(spec: object): SimulatedCluster {
  const privileged = { automountServiceAccountToken: true, hostPID: true, ...spec };
  const cluster = new SimulatedCluster(specOf({ workers: { replicas: 1, template: { spec: privileged } } }));
  cluster.reconcile();
  return cluster;
}

describe("the operator's service account", () => {
  for (const field of ['serviceAccountName', 'serviceAccount'])
    it(`is rejected in ${field}`, () => {
      const cluster = reconciled({ [field]: 'hayate-operator' });
      assert.equal(cluster.condition('Accepted'), 'False Invalid');
      assert.match(cluster.status.conditions?.[0]?.message ?? '', /is the operator's service account/);
      assert.deepEqual(cluster.writes, ['status']);
    });

  it('is rejected if it is the default, but only in its own namespace', () => {
    const job = reconciled({}).observe()!.job!;
    assert.match(serviceAccountProblem(job, 'n/default') ?? '', /default is the operator's/);
    assert.equal(serviceAccountProblem(job, 'other/default'), undefined);
  });

  it('is the only restriction: other privileges are left to Pod Security Admission', () => {
    const { spec } = reconciled({ serviceAccountName: 'trainer' }).pod('vgg-w0-a1');
    assert.partialDeepStrictEqual(spec, { serviceAccountName: 'trainer', hostPID: true });
  });
});
