import assert from 'node:assert/strict';
import { podResourcesOf } from './pod-resources.ts';
import { trainingJobSpec } from './trainingjob.ts';

function resourcesOf(container: object, checkpoint: object = {}, volume: object = {}) {
  const spec = { containers: [{ name: 'worker', ...container }], volumes: [{ name: 'shared', ...volume }] };
  const training = { program: { builtin: 'mnist' }, globalBatchSize: 2, steps: 1 };
  return podResourcesOf(trainingJobSpec.parse({ workers: { replicas: 2, template: { spec } }, training, checkpoint }));
}

describe('podResourcesOf', () => {
  it('takes the CPU request and the memory limit, or else the other of each', () => {
    const requests = { cpu: '500m', memory: '1Gi' };
    const limits = { cpu: 4, memory: '2Gi' };
    const figures = [{ requests, limits }, { requests }, { limits }, {}].map((resources) => {
      const { cpus, memoryBytes } = resourcesOf({ resources });
      return [cpus, memoryBytes];
    });
    assert.deepEqual(figures, [
      [0.5, 2 ** 31],
      [0.5, 2 ** 30],
      [4, 2 ** 31],
      [undefined, undefined],
    ]);
  });

  it('knows that only rank 0 mounts the claim, and that an emptyDir is not shared', () => {
    const mounting = { volumeMounts: [{ name: 'shared', mountPath: '/shared' }] };
    const onVolume = { directory: '/shared/checkpoints' };
    const verdicts = [
      resourcesOf({}, { volumeClaimName: 'checkpoints' }),
      resourcesOf(mounting, onVolume, { emptyDir: {} }),
      resourcesOf(mounting, onVolume, { persistentVolumeClaim: { claimName: 'shared' } }),
      resourcesOf({}, { directory: 's3://bucket/training' }),
    ].map(({ hasSharedStorage }) => hasSharedStorage);
    assert.deepEqual(verdicts, [false, false, true, true]);
    // kubectl apply turns an empty `emptyDir:` into a volume without a source.
    for (const source of [{}, { emptyDir: null }, { nfs: null }])
      assert.equal(resourcesOf(mounting, onVolume, source).hasSharedStorage, false);
  });
});
