import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Container } from '@hayate/operator/kube/core.ts';
import type { Pod } from '../pod.ts';
import { podEnvironment } from './environment.ts';

describe('podEnvironment', () => {
  const container = { name: 'worker', image: 'any' };
  const pod: Pod = {
    metadata: { name: 'a', namespace: 'default', uid: 'u' },
    spec: { containers: [container] },
  };
  const configuration = new Map([
    ['ConfigMap/paths', { DATA_DIR: '/data', MODE: 'fast' }],
    ['Secret/token', { key: 's3' }],
  ]);
  const capacity = { cpu: 8, memory: 2 ** 34 };
  const process = { hostPorts: {}, nodeName: 'here', hostsFile: '/h', terminationLog: '/t', volume: '/v' };
  const facts = { ...process, gpus: [], capacity, configuration };
  const environmentOf = (more: Partial<Container>) =>
    podEnvironment(pod, { ...container, ...more }, facts, {}, '/node');

  it('inherits engine, device, NCCL, AWS and CA settings', () => {
    const host = {
      HAYATE_ENGINE: 'xla',
      HAYATE_DEVICE: 'gpu',
      HAYATE_LOADER_THREADS: '2',
      CUDA_VISIBLE_DEVICES: '1',
      LD_LIBRARY_PATH: '/cuda',
      XDG_CACHE_HOME: '/cache',
      NCCL_SOCKET_IFNAME: 'eth0',
      AWS_PROFILE: 'training',
      NODE_EXTRA_CA_CERTS: '/company.pem',
    };
    const env = podEnvironment(pod, container, facts, { ...host, NODE_OPTIONS: '--inspect' }, '/node');
    for (const [name, value] of Object.entries(host)) assert.equal(env[name], value, name);
    assert.equal(env['NODE_OPTIONS'], undefined);
  });

  it('defaults NCCL to the loopback interface', () => {
    const network = (value?: string) =>
      environmentOf(value === undefined ? {} : { env: [{ name: 'NCCL_SOCKET_IFNAME', value }] })['NCCL_SOCKET_IFNAME'];
    assert.deepEqual([network(), network('ib0')], ['lo', 'ib0']);
  });

  it('has the GLIBC_TUNABLES of both worker images, unless the host sets others', () => {
    const dockerfile = readFileSync(join(import.meta.dirname, '../../../images/Dockerfile'), 'utf8');
    const ofImages = Array.from(dockerfile.matchAll(/^ENV GLIBC_TUNABLES=(.+)$/gm), ([, value]) => value);
    const local = environmentOf({})['GLIBC_TUNABLES'];
    assert.deepEqual(ofImages, [local, local]);
    assert.equal(podEnvironment(pod, container, facts, { GLIBC_TUNABLES: '' }, '/node')['GLIBC_TUNABLES'], '');
  });

  it('hides all GPUs from a pod that asks for none, as a cluster does', () => {
    const env = podEnvironment(pod, container, facts, { CUDA_VISIBLE_DEVICES: '1' }, '/node');
    assert.equal(env['CUDA_VISIBLE_DEVICES'], '');
    const wanted = podEnvironment(pod, container, facts, { HAYATE_DEVICE: 'gpu' }, '/node');
    assert.equal(wanted['CUDA_VISIBLE_DEVICES'], undefined);
  });

  it('exposes only the GPUs allocated to the pod', () => {
    const greedy = { ...container, env: [{ name: 'CUDA_VISIBLE_DEVICES', value: '0,1' }] };
    const host = { CUDA_VISIBLE_DEVICES: '0,1', HAYATE_DEVICE: 'gpu' };
    const env = podEnvironment(pod, greedy, { ...facts, gpus: ['GPU-1'] }, host, '/node');
    assert.equal(env['CUDA_VISIBLE_DEVICES'], 'GPU-1');
  });

  it('lets the manifest say which GPU its workers see', () => {
    const seen = { ...container, env: [{ name: 'CUDA_VISIBLE_DEVICES', value: '0' }] };
    const env = podEnvironment(pod, seen, facts, { CUDA_VISIBLE_DEVICES: '1' }, '/node');
    assert.equal(env['CUDA_VISIBLE_DEVICES'], '0');
  });

  it('takes variables from ConfigMaps and Secrets, whole or by key, and lets env win', () => {
    const env = environmentOf({
      envFrom: [{ configMapRef: { name: 'paths' } }, { prefix: 'T_', secretRef: { name: 'token' } }],
      env: [
        { name: 'MODE', value: 'safe in $(DATA_DIR)' },
        { name: 'TOKEN', valueFrom: { secretKeyRef: { name: 'token', key: 'key' } } },
        { name: 'NONE', valueFrom: { configMapKeyRef: { name: 'paths', key: 'constructor', optional: true } } },
      ],
    });
    const { DATA_DIR, MODE, T_key, TOKEN, NONE } = env;
    assert.deepEqual([DATA_DIR, MODE, T_key, TOKEN, NONE], ['/data', 'safe in /data', 's3', 's3', undefined]);
  });

  it('shortens $$ to $ everywhere, as the real kubelet does', () => {
    const expected = { $$x$$: '$x$', $$$: '$$', '$$(A)': '$(A)', '$$$(A)': '$a', '$(B$$)': '$(B$$)', '$($$': '$($' };
    for (const [value, expanded] of Object.entries(expected)) {
      const env = [
        { name: 'A', value: 'a' },
        { name: 'TEXT', value },
      ];
      assert.equal(environmentOf({ env })['TEXT'], expanded);
    }
  });

  it('resolves resourceFieldRef, rounding up and defaulting to node capacity', () => {
    const value = (resource: string, divisor?: string) => {
      const resourceFieldRef = { resource, ...(divisor === undefined ? {} : { divisor }) };
      const resources = { limits: { memory: '2Gi' }, requests: { cpu: '1100m' } };
      return environmentOf({ resources, env: [{ name: 'A', valueFrom: { resourceFieldRef } }] })['A'];
    };
    assert.equal(value('limits.cpu'), '8');
    assert.equal(value('limits.memory'), '2147483648');
    assert.equal(value('requests.memory', '1Mi'), '2048');
    assert.equal(value('requests.cpu'), '2');
    assert.equal(value('requests.cpu', '1m'), '1100');
  });
});
