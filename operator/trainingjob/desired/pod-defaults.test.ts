import assert from 'node:assert/strict';
import type { Container } from '../../kube/core.ts';
import { withPodDefaults } from './pod-defaults.ts';

const specWith = (worker: Partial<Container>, pod: object = {}) =>
  withPodDefaults({ ...pod, containers: [{ name: 'worker', ...worker }, { name: 'proxy' }] });

describe('withPodDefaults', () => {
  it('meets the restricted Pod Security Standard and adds scratch volumes', () => {
    const secure = { allowPrivilegeEscalation: false, capabilities: { drop: ['ALL'] } };
    assert.deepEqual(specWith({}), {
      securityContext: { runAsNonRoot: true, seccompProfile: { type: 'RuntimeDefault' } },
      volumes: [
        { name: 'worker-tmp', emptyDir: {} },
        { name: 'worker-shm', emptyDir: { medium: 'Memory' } },
      ],
      containers: [
        {
          name: 'worker',
          terminationMessagePolicy: 'FallbackToLogsOnError',
          securityContext: { ...secure, readOnlyRootFilesystem: true },
          volumeMounts: [
            { name: 'worker-tmp', mountPath: '/tmp' },
            { name: 'worker-shm', mountPath: '/dev/shm' },
          ],
        },
        { name: 'proxy', securityContext: secure },
      ],
    });
  });

  it('defaults to cluster DNS with hostNetwork', () => {
    const policyOf = (pod: object) => specWith({}, pod).dnsPolicy;
    assert.equal(policyOf({ hostNetwork: true }), 'ClusterFirstWithHostNet');
    assert.equal(policyOf({ hostNetwork: true, dnsPolicy: 'None' }), 'None');
    assert.equal(policyOf({}), undefined);
  });

  it("adds defaults to the template's security context without overriding it", () => {
    const { securityContext, containers } = specWith(
      { securityContext: { readOnlyRootFilesystem: false, capabilities: { add: ['IPC_LOCK'] } } },
      { securityContext: { runAsUser: 2000, seccompProfile: { type: 'Localhost', localhostProfile: 'a.json' } } },
    );
    assert.deepEqual(securityContext, {
      runAsUser: 2000,
      runAsNonRoot: true,
      seccompProfile: { type: 'Localhost', localhostProfile: 'a.json' },
    });
    assert.deepEqual(containers[0]?.['securityContext'], {
      readOnlyRootFilesystem: false,
      allowPrivilegeEscalation: false,
      capabilities: { add: ['IPC_LOCK'], drop: ['ALL'] },
    });
  });

  it('omits defaults that conflict with a root or privileged container', () => {
    const initContainers = [
      { name: 'chown', securityContext: { runAsUser: 0 } },
      { name: 'sysctl', securityContext: { privileged: true } },
      { name: 'mount', securityContext: { capabilities: { add: ['SYS_ADMIN'] } } },
    ];
    const contexts = (specWith({}, { initContainers })['initContainers'] as Container[]).map(
      (container) => container['securityContext'] as Record<string, unknown>,
    );
    assert.deepEqual(
      contexts.map((context) => [context['runAsNonRoot'], context['allowPrivilegeEscalation']]),
      [
        [false, false],
        [undefined, undefined],
        [undefined, undefined],
      ],
    );
    const root = specWith({}, { securityContext: { runAsUser: 0 } });
    assert.deepEqual(root['securityContext'], { runAsUser: 0, seccompProfile: { type: 'RuntimeDefault' } });
  });

  it("keeps the template's mounts and reuses its volume of the same name", () => {
    const volumes = [
      { name: 'worker-shm', emptyDir: { medium: 'Memory', sizeLimit: '8Gi' } },
      { name: 'scratch', hostPath: { path: '/fast' } },
    ];
    const spec = specWith({ volumeMounts: [{ name: 'scratch', mountPath: '/tmp/' }] }, { volumes });
    assert.deepEqual(spec['volumes'], volumes);
    assert.deepEqual(spec.containers[0]?.['volumeMounts'], [
      { name: 'scratch', mountPath: '/tmp/' },
      { name: 'worker-shm', mountPath: '/dev/shm' },
    ]);
  });

  it("makes a PVC writable by the worker's user", () => {
    const volumes = [{ name: 'data', persistentVolumeClaim: { claimName: 'data' } }];
    assert.partialDeepStrictEqual(specWith({}, { volumes })['securityContext'], {
      fsGroup: 1000,
      fsGroupChangePolicy: 'OnRootMismatch',
    });
  });
});
