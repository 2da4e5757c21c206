import assert from 'node:assert/strict';
import { readFlags } from './flags.ts';

describe('readFlags', () => {
  const inCluster = { KUBERNETES_SERVICE_HOST: '10.96.0.1', HAYATE_WORKER_IMAGE: 'w:1' };
  const leaseOf = (argv: string[], env: object) => {
    const flags = readFlags(['--leader-election', ...argv], { ...inCluster, ...env });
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

  it('gives each process a unique identity, even within one pod', () => {
    const [first, second] = [1, 2].map(() => leaseOf([], { POD_NAMESPACE: 'n', POD_NAME: 'operator-x' })?.identity);
    assert.match(first ?? '', /^operator-x_/);
    assert.notEqual(first, second);
  });
});
