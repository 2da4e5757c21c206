import assert from 'node:assert/strict';
import type { Pod } from '../kube/core.ts';
import { SimulatedWorld } from './testing/simulated-world.ts';

const second = 1000;

/** A job whose second worker has a node, but waits there for `reason`. */
function stuckWorld(reason: string, statuses: 'containerStatuses' | 'initContainerStatuses' = 'containerStatuses') {
  const world = new SimulatedWorld();
  world.reconcile();
  for (const name of world.podNames) world.schedule(name);
  const status: Pod['status'] = {
    [statuses]: [{ name: 'worker', state: { waiting: { reason, message: 'no such thing' } } }],
  };
  world.change('vgg-w1-a1', status);
  return world;
}

describe('a worker that waits until somebody changes something', () => {
  it('fails a job that has never trained, after limits.startupSeconds', () => {
    for (const reason of ['ImagePullBackOff', 'CreateContainerConfigError']) {
      for (const statuses of ['containerStatuses', 'initContainerStatuses'] as const) {
        const world = stuckWorld(reason, statuses);
        world.run('vgg-w0-a1', false);
        world.nowMs += 899 * second;
        world.reconcile();
        assert.equal(world.status.phase, 'Starting');
        world.nowMs += second;
        world.reconcile();
        assert.equal(world.condition('Failed'), 'True Configuration');
        const [failure] = world.status.failures ?? [];
        assert.equal(failure?.rank, 1);
        assert.match(failure?.message ?? '', new RegExp(`\\(900 s\\): ${reason}: `));
        const kept = world.podNames.filter((name) => world.pod(name).metadata.deletionTimestamp === undefined);
        assert.deepEqual(kept, []);
      }
    }
  });

  it('is tried again if the job has trained before', () => {
    const world = stuckWorld('ImagePullBackOff');
    const progress = { step: 1, totalSteps: 3, time: new Date(world.nowMs).toISOString() };
    const metadata = { ...world.job!.metadata, resourceVersion: '99999' };
    world.jobs.put({ ...world.job!, metadata, status: { ...world.status, progress } });
    world.nowMs += 900 * second;
    world.reconcile();
    assert.equal(world.condition('Restarting'), 'True StartupTimeout');
  });

  it('may be kept from the others by a network policy, if its container runs', () => {
    const world = stuckWorld('ContainerCreating');
    for (const name of world.podNames) world.run(name, false);
    world.reconcile();
    world.nowMs += 900 * second;
    world.reconcile();
    assert.match(world.status.failures?.[0]?.message ?? '', /\(900 s\): its container runs; .* NetworkPolicy/);
  });

  it('fails the job at once if the name of its image is none', () => {
    const world = stuckWorld('InvalidImageName');
    world.reconcile();
    assert.equal(world.condition('Failed'), 'True Configuration');
    assert.match(world.status.failures?.[0]?.message ?? '', /no such thing/);
  });
});
