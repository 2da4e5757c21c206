import assert from 'node:assert/strict';
import { ignoredFields, ignoredFieldsWarning } from './ignored-fields.ts';

const here = (path: string) => path === '/dev/shm';

describe('ignoredFields', () => {
  it('lists ignored containers, volumes and hooks', () => {
    const worker = {
      name: 'worker',
      workingDir: '/app',
      lifecycle: { preStop: {} },
      livenessProbe: { exec: { command: ['true'] } },
      startupProbe: { httpGet: { port: 80 } },
      volumeMounts: [
        { name: 'shm', mountPath: '/dev/shm' },
        { name: 'data', mountPath: '/data' },
      ],
    };
    const spec = {
      activeDeadlineSeconds: 60,
      initContainers: [{ name: 'fetch' }],
      containers: [worker, { name: 'forwarder' }],
      volumes: [
        { name: 'shm', emptyDir: {} },
        { name: 'data', persistentVolumeClaim: { claimName: 'imagenet' } },
      ],
    };
    assert.deepEqual(ignoredFields(spec, here), [
      'init container fetch',
      'container forwarder',
      'volume data at /data',
      'workingDir',
      'lifecycle',
      'livenessProbe',
      'activeDeadlineSeconds',
    ]);
  });

  it('omits harmless fields', () => {
    const container = { name: 'worker', image: 'a', resources: { limits: { cpu: 1 } }, imagePullPolicy: 'Always' };
    const spec = { nodeSelector: { a: 'b' }, tolerations: [{}], securityContext: {}, containers: [container] };
    assert.deepEqual(ignoredFieldsWarning({ spec }, here), []);
    assert.deepEqual(ignoredFieldsWarning(undefined, here), []);
  });
});
