import assert from 'node:assert/strict';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { configVariable, parseWorkerConfig } from '@hayate/crds/worker-config.ts';
import { specOf } from '../testing/simulated-cluster.ts';
import { desiredPod } from './pod.ts';

const configMap = { name: 'moons', items: [{ key: 'lib_model.ts', path: 'lib/model.ts' }] };
const template = {
  spec: {
    volumes: [{ name: 'data', emptyDir: {} }],
    containers: [{ name: 'train', volumeMounts: [{ name: 'data', mountPath: '/data' }] }, { name: 'sidecar' }],
  },
};

function podWith(program: object, workers: object = {}) {
  const training = { program, globalBatchSize: 2, steps: 1 };
  const spec = trainingJobSpec.parse({ ...specOf(), workers: { replicas: 2, ...workers }, training });
  return desiredPod({ name: 'moons', namespace: 'n', uid: 'u', generation: 1, spec }, 0, 1, 'w:1');
}

describe('a program in a ConfigMap', () => {
  it("is mounted in the worker alongside the template's volumes, but not in sidecars", () => {
    const { volumes, containers } = podWith({ module: 'main.ts', configMap }, { template }).spec;
    const named = (entries: unknown, ...names: string[]) =>
      (entries as { name: string }[]).filter(({ name }) => names.includes(name));
    assert.deepEqual(named(volumes, 'data', 'hayate-program'), [
      { name: 'data', emptyDir: {} },
      { name: 'hayate-program', configMap },
    ]);
    const [worker, sidecar] = containers;
    assert.deepEqual(named(worker?.['volumeMounts'], 'data', 'hayate-program'), [
      { name: 'data', mountPath: '/data' },
      { name: 'hayate-program', mountPath: '/app/program', readOnly: true },
    ]);
    assert.deepEqual(worker?.env?.at(-1), { name: 'HAYATE_PROGRAM', value: '/app/program' });
    assert.equal(sidecar?.['volumeMounts'], undefined);
  });

  it('yields the same worker config as a program in the image', () => {
    const configOf = (program: object) =>
      podWith(program).spec.containers[0]?.env?.find(({ name }) => name === configVariable)?.value;
    assert.equal(configOf({ module: 'main.ts', configMap }), configOf({ module: 'main.ts' }));
    assert.ok(parseWorkerConfig(configOf({ module: 'main.ts' })).ok);
  });

  it('adds no volume if there is no ConfigMap', () => {
    assert.doesNotMatch(JSON.stringify(podWith({ builtin: 'mnist' })), /hayate-program/);
  });
});
