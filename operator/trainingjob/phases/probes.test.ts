import assert from 'node:assert/strict';
import { probeVariable } from '@hayate/crds/waiting.ts';
import { configVariable } from '@hayate/crds/worker-config.ts';
import type { ContainerStatus, Pod } from '../../kube/core.ts';
import { probePod } from '../desired/auxiliary-pods.ts';
import { isProbe } from '../desired/labels.ts';
import { SimulatedNodes } from '../testing/simulated-nodes.ts';

type State = NonNullable<ContainerStatus['state']>;

const pulled = { terminated: { exitCode: 0 } };
const pullError = { waiting: { reason: 'ErrImagePull' } };

/** Lets a replacement fail to pull its image, and gives its probes these states in turn. Returns the avoided nodes. */
function avoidedAfter(...states: State[]): string[] {
  const cluster = new SimulatedNodes(3, { replicas: 2 });
  cluster.advance(50);
  cluster.outages.add('Registry');
  cluster.kill('n1');
  while (!cluster.pods.list().some(isProbe)) cluster.advance(1);
  for (const [step, state] of states.entries()) {
    const probe = cluster.pods.list().find(({ metadata }) => metadata.name.startsWith(`vgg-p${step}-`));
    if (probe === undefined) break;
    probe.spec.nodeName = step === 1 ? 'n1' : 'n0';
    cluster.change(probe.metadata.name, { containerStatuses: [{ name: 'worker', state }] });
    cluster.reconcile();
  }
  return cluster.status.failures!.flatMap((failure) => (failure.class === 'nodeUnfit' ? failure.node! : []));
}

describe('the probes of a node that cannot pull the image', () => {
  it('blame it only if the pull works elsewhere before and after it fails there', () => {
    assert.deepEqual(avoidedAfter(pulled, pullError, pulled), ['n1']);
    assert.deepEqual(avoidedAfter(pulled, pullError, pullError), []);
    assert.deepEqual(avoidedAfter(pulled, pulled, pulled), []);
    assert.deepEqual(avoidedAfter(pullError, pullError, pulled), []);
  });

  it('count a container that cannot be created as a pull, but not an evicted one', () => {
    const uncreated = { waiting: { reason: 'CreateContainerConfigError' } };
    const evicted = { terminated: { exitCode: 137, reason: 'ContainerStatusUnknown' } };
    assert.deepEqual(avoidedAfter(uncreated, pullError, uncreated), ['n1']);
    assert.deepEqual(avoidedAfter(evicted, pullError, evicted), []);
  });
});

describe('the probe of a URL', () => {
  let probe: Pod;
  before(() => {
    const volumes = [
      { name: 'ca', configMap: { name: 'ca' } },
      { name: 'data', persistentVolumeClaim: { claimName: 'data' } },
    ];
    const volumeMounts = volumes.map(({ name }) => ({ name, mountPath: `/${name}` }));
    const containers = [{ name: 'worker', envFrom: [{ secretRef: { name: 'hub' } }], volumeMounts }];
    const template = { metadata: { labels: { team: 'a' } }, spec: { volumes, containers } };
    const cluster = new SimulatedNodes(1, { replicas: 1, template });
    cluster.advance(50);
    const test = { test: 'Request', target: 'https://example.com/$(HF_TOKEN)' } as const;
    probe = probePod(cluster.observe()!.job!, cluster.pod('vgg-w0-a1'), 'probe', 'n0', test);
  });

  it("has the worker's labels, Secrets and certificates, but neither its GPU, its claims nor its config", () => {
    const { env, envFrom, volumeMounts, resources } = probe.spec.containers[0]!;
    assert.partialDeepStrictEqual(probe.metadata.labels, { team: 'a', 'app.kubernetes.io/component': 'worker' });
    assert.deepEqual(envFrom, [{ secretRef: { name: 'hub' } }]);
    const mounts = volumeMounts!.map(({ name }) => name);
    assert.deepEqual([mounts.includes('ca'), mounts.includes('data')], [true, false]);
    assert.deepEqual(resources?.limits, {});
    assert.ok(env!.every(({ name }) => name !== configVariable));
  });

  it('lets the kubelet expand no variable in the URL', () => {
    const url = probe.spec.containers[0]!.env!.find(({ name }) => name === probeVariable);
    assert.equal(url?.value, 'https://example.com/$$(HF_TOKEN)');
  });
});
