import assert from 'node:assert/strict';
import { setImmediate } from 'node:timers/promises';
import { podResource } from '../kube/core.ts';
import { ApiError } from '../kube/errors.ts';
import type { Action } from './decision.ts';
import { desiredPod } from './desired/pod.ts';
import { type Api, execute } from './execute.ts';
import { SimulatedCluster } from './testing/simulated-cluster.ts';

function creations(length: number): Action[] {
  const job = new SimulatedCluster().observe()!.job!;
  return Array.from({ length }, (_, index) => ({ kind: 'createPod', pod: desiredPod(job, index, 1, 'w:1') }));
}

/** Executes actions and returns the sizes of the groups of overlapping requests. */
async function run(actions: Action[], { quota = Infinity, skipAfter = Infinity } = {}) {
  const sizes: number[] = [];
  let sent = 0;
  let inFlight = 0;
  const request = async () => {
    sizes.push(inFlight++ === 0 ? 1 : sizes.pop()! + 1);
    const serial = ++sent;
    await setImmediate();
    inFlight--;
    if (serial > quota) throw new ApiError(403, 'Forbidden', `request ${serial}`);
  };
  const api = { create: request, delete: request } as unknown as Api;
  const rejection = await execute(actions, 'n', api, new AbortController().signal, () => sent >= skipAfter);
  assert.equal(inFlight, 0);
  return { sizes, error: rejection?.message };
}

describe('execute', () => {
  it('creates pods with slow start and yields after 128', async () => {
    assert.deepEqual((await run(creations(200))).sizes, [1, 2, 4, 8, 16, 16, 16, 16, 16, 16, 16, 1]);
  });

  it('deletes pods concurrently and finishes before the next kind of action', async () => {
    const deletions = Array.from({ length: 6 }, (_, i): Action => ({ kind: 'deletePod', name: `p${i}`, uid: 'u' }));
    assert.deepEqual((await run([...deletions, ...creations(3)])).sizes, [1, 2, 3, 1, 2]);
  });

  it('stops after a batch with a failure and returns the first error', async () => {
    assert.deepEqual(await run(creations(20), { quota: 0 }), { sizes: [1], error: 'request 1' });
    assert.deepEqual(await run(creations(20), { quota: 4 }), { sizes: [1, 2, 4], error: 'request 5' });
  });

  it('continues with the other writes after a refused pod', async () => {
    const deletion: Action = { kind: 'deletePod', name: 'p', uid: 'u' };
    assert.deepEqual(await run([...creations(200), deletion], { quota: 0 }), { sizes: [1, 1], error: 'request 1' });
  });

  it('skips actions that became obsolete during an earlier batch', async () => {
    assert.deepEqual(await run(creations(20), { skipAfter: 2 }), { sizes: [1, 2], error: undefined });
  });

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
