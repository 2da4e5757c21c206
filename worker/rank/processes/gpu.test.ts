import assert from 'node:assert/strict';
import { gpuOf, missingGpus } from './gpu.ts';

describe('the GPU of a process', () => {
  const gpusOf = (env: Record<string, string>) => [0, 1, 2].map((process) => gpuOf(process, env));

  it('has the number of the process where the environment names none: containers number theirs from 0', () => {
    for (const seen of ['all', 'void', '', '4,5,6', '/var/run/nvidia-container-devices']) {
      assert.deepEqual(gpusOf({ NVIDIA_VISIBLE_DEVICES: seen }), ['0', '1', '2'], seen);
    }
    assert.deepEqual(gpusOf({}), ['0', '1', '2']);
  });

  it('is the one of its number among those that the container was given by name', () => {
    assert.deepEqual(gpusOf({ NVIDIA_VISIBLE_DEVICES: 'GPU-a,GPU-b,GPU-c' }), ['GPU-a', 'GPU-b', 'GPU-c']);
    assert.deepEqual(gpusOf({ NVIDIA_VISIBLE_DEVICES: 'MIG-a,MIG-b' }), ['MIG-a', 'MIG-b', undefined]);
  });

  it('is one of those that CUDA_VISIBLE_DEVICES leaves, whatever else is there', () => {
    const env = { CUDA_VISIBLE_DEVICES: '3, GPU-x,1', NVIDIA_VISIBLE_DEVICES: 'GPU-a,GPU-b,GPU-c' };
    assert.deepEqual(gpusOf(env), ['3', 'GPU-x', '1']);
    assert.deepEqual(gpusOf({ CUDA_VISIBLE_DEVICES: '' }), [undefined, undefined, undefined]);
  });

  it('is missed in a sentence that says how many there are and what to change', () => {
    assert.equal(missingGpus(8, {}), undefined);
    assert.equal(missingGpus(2, { CUDA_VISIBLE_DEVICES: '0,1' }), undefined);
    assert.match(
      missingGpus(4, { CUDA_VISIBLE_DEVICES: '0,1' }) ?? '',
      /4 processes .* sees only 2; .*PerWorker to 2$/,
    );
    assert.match(missingGpus(4, { CUDA_VISIBLE_DEVICES: '' }) ?? '', /sees none; give its container as many/);
  });
});
