import assert from 'node:assert/strict';
import { withAdvice } from './advice.ts';
import { SimulatedWorld } from './testing/simulated-world.ts';

describe('what a job says that cannot start', () => {
  const saysOf = (prepare: (world: SimulatedWorld) => void) => {
    const world = new SimulatedWorld();
    world.reconcile();
    prepare(world);
    world.reconcile();
    return world.status.conditions?.find(({ type }) => type === 'Running')?.message ?? '';
  };

  it('contains what to do where no node has a GPU, and where a claim has no volume', () => {
    const unscheduled = (message: string) =>
      saysOf((world) => world.schedule('vgg-w0-a1', { reason: 'Unschedulable', message }));
    assert.match(
      unscheduled('0/2 nodes are available: 2 Insufficient nvidia.com/gpu.'),
      /gpu; no node .* device plugin/,
    );
    const unbound = '0/2 nodes are available: pod has unbound immediate PersistentVolumeClaims. not found';
    assert.match(unscheduled(unbound), /give it a storageClassName that exists/);
  });

  it('contains what to do about an image whose user is root', () => {
    const message = 'container has runAsNonRoot and image will run as root (pod: "vgg-w0-a1", container: worker)';
    const state = { waiting: { reason: 'CreateContainerConfigError', message } };
    const says = saysOf((world) =>
      world.change('vgg-w0-a1', { phase: 'Pending', containerStatuses: [{ name: 'worker', state }] }),
    );
    assert.match(says, /will run as root .*; set securityContext.runAsUser/);
  });

  it('names an image that cannot be pulled, with the same words while the kubelet tries again and again', () => {
    const [first, second] = ['ErrImagePull', 'ImagePullBackOff'].map((reason) =>
      saysOf((world) => {
        const state = { waiting: { reason, message: 'manifest unknown' } };
        world.change('vgg-w0-a1', { phase: 'Pending', containerStatuses: [{ name: 'worker', state }] });
      }),
    );
    assert.match(first ?? '', /waits: ImagePullBackOff: .* image w:1 exists .*imagePullSecrets/);
    assert.equal(second, first);
  });

  it('contains what to do where a quota counts resources that the job does not name, and where a priority class is missing', () => {
    const forbidden = 'pods "vgg-w0-a1" is forbidden:';
    assert.match(
      withAdvice(`${forbidden} failed quota: team: must specify requests.cpu for: worker`),
      /requests\.cpu for: worker; .* set them in resources of each container/,
    );
    assert.match(withAdvice(`${forbidden} no PriorityClass with name urgent was found`), /; correct priorityClassName/);
  });

  it('contains what to do where OpenShift gives the namespace groups of its own', () => {
    const constraint =
      'provider restricted-v2: .spec.securityContext.fsGroup: Invalid value: []int64{1000}: 1000 is not an allowed group';
    const says = withAdvice(
      `pods "vgg-w0-a1" is forbidden: unable to validate against any security context constraint: [${constraint}]`,
    );
    assert.match(says, /; set securityContext.fsGroup in workers.template to .*supplemental-groups/);
  });

  it('is what Kubernetes says where nothing is known about it', () => {
    assert.equal(withAdvice('a webhook says no'), 'a webhook says no');
  });
});
