import assert from 'node:assert/strict';
import { readFlags } from './flags.ts';

describe('readFlags', () => {
  const readInCluster = (argv: string[], env = {}) =>
    readFlags(['--worker-image=w:1', ...argv], { KUBERNETES_SERVICE_HOST: '10.96.0.1', ...env });
  const leaseOf = (argv: string[], env: object) => {
    const flags = readInCluster(['--leader-election', ...argv], env);
    return flags === 'help' ? undefined : flags.lease;
  };

  it('reports all invalid flags at once', () => {
    assert.throws(
      () => readFlags(['--leader-election', '--metrics-port', '1e9', '--log-level', 'loud'], {}),
      ({ message }: Error) =>
        ['--worker-image', '--kubeconfig', '--lease-namespace', '--metrics-port 1e9', '--log-level loud'].every(
          (word) => message.includes(word),
        ),
    );
  });

  it("defaults the lease namespace to the watched namespace, then to the pod's", () => {
    const env = { POD_NAMESPACE: 'system', POD_NAME: 'operator-x' };
    assert.equal(leaseOf([], env)?.namespace, 'system');
    assert.equal(leaseOf(['--namespace', 'team'], env)?.namespace, 'team');
    assert.equal(leaseOf(['--namespace', 'team', '--lease-namespace', 'other'], env)?.namespace, 'other');
  });

  const inPod = (spec: object) => ({ template: { spec } });
  const inWorker = (container: object) => inPod({ containers: [container] });

  it('rejects job defaults that request GPUs or make jobs invalid', () => {
    const read = (defaults: object) => readInCluster([`--job-defaults=${JSON.stringify(defaults)}`]);
    const jobDefaults = {
      ...inWorker({ resources: { requests: { cpu: 2 } } }),
      checkpoint: { directory: 's3://models/all' },
    };
    assert.partialDeepStrictEqual(read(jobDefaults), { jobDefaults });
    assert.throws(() => read(inWorker({ resources: { limits: { 'nvidia.com/gpu': 1 } } })), /must not request GPUs/);
    assert.throws(() => read({ checkpoint: { directory: 'gs://models' } }), /makes jobs invalid/);
  });

  it('rejects misspelled fields of job defaults', () => {
    const misspelled = [
      { checkpoint: { dir: 's3://models' } },
      ...[
        { resources: { request: { cpu: 2 } } },
        { resources: { cpu: 2 } },
        { resources: { requests: { memory: '8GB' } } },
        { envFrom: [{ secretref: { name: 'a' } }] },
        { envFrom: [{ secretRef: 'a' }] },
        { envFrom: [{ prefix: 'A' }] },
        { envfrom: [] },
        { readinessProbe: {} },
      ].map(inWorker),
      ...[{ tolerations: [{ operator: 'Foo' }] }, { tolerations: [{ kye: 'gpu' }] }, { nodeSelecter: {} }].map(inPod),
    ];
    for (const json of misspelled.map((defaults) => JSON.stringify(defaults)))
      assert.throws(() => readInCluster([`--job-defaults=${json}`]), /--job-defaults/, json);
  });

  it('gives each process a unique identity, even within one pod', () => {
    const [first, second] = [1, 2].map(() => leaseOf([], { POD_NAMESPACE: 'n', POD_NAME: 'operator-x' })?.identity);
    assert.match(first ?? '', /^operator-x_/);
    assert.notEqual(first, second);
  });
});
