import assert from 'node:assert/strict';
import { trimUnlessOwned } from './job-controller.ts';
import { ownerOf } from './trainingjob/desired/labels.ts';

describe('the cache of Services and NetworkPolicies', () => {
  const identity = { name: 'vgg-workers', namespace: 'n', uid: 'policy-1', resourceVersion: '7' };
  const spec = { ingress: [{}] };
  const annotations = { 'kubectl.kubernetes.io/last-applied-configuration': JSON.stringify({ spec }) };
  const owner = ownerOf({ name: 'vgg', uid: 'job-1' });

  it("keeps the whole of a job's own object", () => {
    const policy = { metadata: { ...identity, ownerReferences: [owner] }, spec };
    assert.deepEqual(trimUnlessOwned(policy), policy);
  });

  it('keeps only the identity of any other object', () => {
    for (const ownerReferences of [[], [{ ...owner, kind: 'Deployment' }], [{ ...owner, controller: false }]]) {
      const policy = { metadata: { ...identity, annotations, ownerReferences }, spec };
      assert.deepEqual(trimUnlessOwned(policy), { metadata: identity, spec: {} });
    }
  });
});
