import assert from 'node:assert/strict';
import { podResource } from '../kube/core.ts';
import { ApiError } from '../kube/errors.ts';
import { desiredPod } from './desired/pod.ts';
import { type Api, execute } from './execute.ts';
import { SimulatedCluster } from './testing/simulated-cluster.ts';

describe('execute', () => {
  it('retries if a conflicting pod of a deleted job disappears during the ownership check', async () => {
    const job = new SimulatedCluster().observe()!.job!;
    const api = {
      create: () =>
        Promise.reject(new ApiError(409, 'AlreadyExists', `${podResource.plural} "vgg-w0-a1" already exists`)),
      get: () => Promise.reject(new ApiError(404, 'NotFound', 'pods "vgg-w0-a1" not found')),
    } as unknown as Api;
    const action = { kind: 'createPod', pod: desiredPod(job, 0, 1, 'w:1') } as const;
    const rejection = await execute([action], 'n', api, new AbortController().signal);
    assert.equal(rejection?.retryable, true, rejection?.message);
  });
});
