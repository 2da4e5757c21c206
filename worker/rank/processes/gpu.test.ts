import assert from 'node:assert/strict';
import { gpuOf, missingGpus } from './gpu.ts';

describe('GPU assignment', () => {
  const gpusOf = (env: Record<string, string>) => [0, 1, 2].map((process) => gpuOf(process, env));

  it('defaults to the local rank, since containers number their GPUs from 0', () => {
    for (const seen of ['all', 'void', '', '4,5,6', '/var/run/nvidia-container-devices']) {
      assert.deepEqual(gpusOf({ NVIDIA_VISIBLE_DEVICES: seen }), ['0', '1', '2'], seen);
    }
    assert.deepEqual(gpusOf({}), ['0', '1', '2']);
  });

  it('indexes the UUIDs in NVIDIA_VISIBLE_DEVICES', () => {
    assert.deepEqual(gpusOf({ NVIDIA_VISIBLE_DEVICES: 'GPU-a,GPU-b,GPU-c' }), ['GPU-a', 'GPU-b', 'GPU-c']);
    assert.deepEqual(gpusOf({ NVIDIA_VISIBLE_DEVICES: 'MIG-a,MIG-b' }), ['MIG-a', 'MIG-b', undefined]);
  });

  it('gives precedence to CUDA_VISIBLE_DEVICES', () => {
    const env = { CUDA_VISIBLE_DEVICES: '3, GPU-x,1', NVIDIA_VISIBLE_DEVICES: 'GPU-a,GPU-b,GPU-c' };
    assert.deepEqual(gpusOf(env), ['3', 'GPU-x', '1']);
    assert.deepEqual(gpusOf({ CUDA_VISIBLE_DEVICES: '' }), [undefined, undefined, undefined]);
  });

  it('reports too few GPUs, with the count and advice', () => {
    assert.equal(missingGpus(8, {}), undefined);
    assert.equal(missingGpus(2, { CUDA_VISIBLE_DEVICES: '0,1' }), undefined);
    assert.match(
      missingGpus(4, { CUDA_VISIBLE_DEVICES: '0,1' }) ?? '',
      /4 processes .* sees only 2; .*PerWorker to 2$/,
    );
    assert.match(missingGpus(4, { CUDA_VISIBLE_DEVICES: '' }) ?? '', /sees none; give its container as many/);
  });
});
