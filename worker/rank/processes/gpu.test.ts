import assert from 'node:assert/strict';
import { chooseGpus, type GpuHost, gpuOf, missingGpus } from './gpu.ts';

describe('GPU assignment', () => {
  /** The node's GPUs by PCI address. Their UUIDs have another order. */
  const onNode = ['GPU-d', 'GPU-b', 'GPU-e', 'GPU-a', 'GPU-c'];
  async function gpusOf(env: Record<string, string>, host: Partial<GpuHost> = {}) {
    const whole = { listGpus: async () => onNode, mountedNames: [], isPrivilegedPod: false, ...host };
    const { devices, problem } = await chooseGpus(3, env, whole);
    return problem ?? [0, 1, 2].map((process) => gpuOf(process, { CUDA_VISIBLE_DEVICES: devices, ...env }));
  }

  it('defaults to the local rank, since containers number their GPUs from 0', async () => {
    for (const seen of ['all', 'void', '', '4,5,6'])
      assert.deepEqual(await gpusOf({ NVIDIA_VISIBLE_DEVICES: seen }), ['0', '1', '2'], seen);
    assert.deepEqual(await gpusOf({}), ['0', '1', '2']);
  });

  it('sorts the GPUs by PCI address, in whatever order the kubelet lists them', async () => {
    for (const listed of ['GPU-a,GPU-b,GPU-e', 'GPU-e, GPU-a,GPU-b', 'GPU-b,GPU-e,GPU-a'])
      assert.deepEqual(await gpusOf({ NVIDIA_VISIBLE_DEVICES: listed }), ['GPU-b', 'GPU-e', 'GPU-a']);
    assert.deepEqual(await gpusOf({ NVIDIA_VISIBLE_DEVICES: 'MIG-b,MIG-a' }), ['MIG-a', 'MIG-b', undefined]);
  });

  it('does not wait for nvidia-smi if there is only one GPU to sort', async () => {
    const host = { listGpus: () => assert.fail('nvidia-smi has run') };
    assert.deepEqual(await gpusOf({ NVIDIA_VISIBLE_DEVICES: 'GPU-a' }, host), ['GPU-a', undefined, undefined]);
  });

  it("takes the device plugin's mounts, but not its folders for CDI and IMEX", async () => {
    const host = { isPrivilegedPod: true, mountedNames: ['GPU-a', 'GPU-b', 'GPU-c', 'cdi', 'imex'] };
    assert.deepEqual(await gpusOf({}, host), ['GPU-b', 'GPU-a', 'GPU-c']);
    const listed = { NVIDIA_VISIBLE_DEVICES: 'GPU-a,GPU-b,GPU-c' };
    assert.deepEqual(await gpusOf(listed, { mountedNames: ['imex'] }), ['GPU-b', 'GPU-a', 'GPU-c']);
  });

  it('gives a privileged pod only its own GPUs, or refuses it if they are unknown', async () => {
    const privileged = { isPrivilegedPod: true };
    const own = ['GPU-b', 'GPU-a', 'GPU-c'];
    assert.deepEqual(await gpusOf({ NVIDIA_VISIBLE_DEVICES: '4,1,3' }, privileged), own);
    const mounts = { NVIDIA_VISIBLE_DEVICES: '/var/run/nvidia-container-devices' };
    assert.deepEqual(await gpusOf(mounts, { ...privileged, mountedNames: own.toSorted() }), own);
    const unknown = { NVIDIA_VISIBLE_DEVICES: 'void' };
    assert.match(
      String(await gpusOf(unknown, privileged)),
      /sees all 5 GPUs .* remove privileged, or request all GPUs/,
    );
    assert.deepEqual(await gpusOf(unknown, { ...privileged, listGpus: async () => own }), ['0', '1', '2']);
  });

  it('leaves CUDA_VISIBLE_DEVICES as it is', async () => {
    const env = { CUDA_VISIBLE_DEVICES: '3, GPU-x,1', NVIDIA_VISIBLE_DEVICES: 'GPU-a,GPU-b,GPU-c' };
    assert.deepEqual(await gpusOf(env, { isPrivilegedPod: true }), ['3', 'GPU-x', '1']);
    assert.deepEqual(await gpusOf({ CUDA_VISIBLE_DEVICES: '' }), [undefined, undefined, undefined]);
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
