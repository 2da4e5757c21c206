import assert from 'node:assert/strict';
import { withAdvice } from './kubernetes-messages.ts';
import { SimulatedCluster } from './testing/simulated-cluster.ts';

describe('the condition message of a job that cannot start', () => {
  const messageAfter = (prepare: (cluster: SimulatedCluster) => void) => {
    const cluster = new SimulatedCluster();
    cluster.reconcile();
    prepare(cluster);
    cluster.reconcile();
    return cluster.status.conditions?.find(({ type }) => type === 'Running')?.message ?? '';
  };

  it('has advice for insufficient GPUs and for an unbound PVC', () => {
    const unscheduled = (message: string) =>
      messageAfter((cluster) => cluster.schedule('vgg-w0-a1', { reason: 'Unschedulable', message }));
    assert.match(
      unscheduled('0/2 nodes are available: 2 Insufficient nvidia.com/gpu.'),
      /gpu; no node .* device plugin/,
    );
    const unbound = '0/2 nodes are available: pod has unbound immediate PersistentVolumeClaims. not found';
    assert.match(unscheduled(unbound), /give it a storageClassName that exists/);
  });

  it('has advice for an image that runs as root', () => {
    const message = 'container has runAsNonRoot and image will run as root (pod: "vgg-w0-a1", container: worker)';
    const state = { waiting: { reason: 'CreateContainerConfigError', message } };
    const text = messageAfter((cluster) =>
      cluster.change('vgg-w0-a1', { phase: 'Pending', containerStatuses: [{ name: 'worker', state }] }),
    );
    assert.match(text, /will run as root .*; set securityContext.runAsUser/);
  });

  it('names an image that cannot be pulled, and is stable across kubelet retries', () => {
    const [first, second] = ['ErrImagePull', 'ImagePullBackOff'].map((reason) =>
      messageAfter((cluster) => {
        const state = { waiting: { reason, message: 'manifest unknown' } };
        cluster.change('vgg-w0-a1', { phase: 'Pending', containerStatuses: [{ name: 'worker', state }] });
      }),
    );
    assert.match(first ?? '', /is waiting: ImagePullBackOff: .* image w:1 exists .*imagePullSecrets/);
    assert.equal(second, first);
  });

  it('has advice for a quota that requires resource requests and for a missing PriorityClass', () => {
    const forbidden = 'pods "vgg-w0-a1" is forbidden:';
    assert.match(
      withAdvice(`${forbidden} failed quota: team: must specify requests.cpu for: worker`),
      /requests\.cpu for: worker; .* set them in resources of each container/,
    );
    assert.match(withAdvice(`${forbidden} no PriorityClass with name urgent was found`), /; correct priorityClassName/);
  });

  it('has advice for an fsGroup that OpenShift rejects', () => {
    const constraint =
      'provider restricted-v2: .spec.securityContext.fsGroup: Invalid value: []int64{1000}: 1000 is not an allowed group';
    const text = withAdvice(
      `pods "vgg-w0-a1" is forbidden: unable to validate against any security context constraint: [${constraint}]`,
    );
    assert.match(text, /; set securityContext.fsGroup in workers.template to .*supplemental-groups/);
  });

  it("is Kubernetes' message if there is no advice", () => {
    assert.equal(withAdvice('a webhook says no'), 'a webhook says no');
  });
});
