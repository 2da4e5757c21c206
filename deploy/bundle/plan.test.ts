import assert from 'node:assert/strict';
import path from 'node:path';
import { cachePaths } from '../../worker/engine/install/cache.ts';
import { gpuRelease } from '../../worker/engine/install/release.ts';
import { parseRequest } from './arguments.ts';
import { cudaFolder, planBundle } from './plan.ts';

describe('planBundle', () => {
  const planOf = (text: string) =>
    planBundle({
      request: parseRequest(text.split(' '), '/here'),
      root: '/checkout',
      node: '/node',
      paths: cachePaths({ XDG_CACHE_HOME: '/caches' }, gpuRelease),
      appFiles: [],
      packages: [],
      cacheFiles: [],
    });
  const cudaOf = (text: string) =>
    planOf(text)
      .binaries.filter(({ target }) => path.dirname(target) === cudaFolder)
      .map(({ target }) => path.basename(target));

  it('bundles NCCL even with the CUDA of the host, thinned to the target architectures', () => {
    assert.deepEqual(cudaOf('gpu --cuda host'), ['libcudart.so.12', 'libnccl.so.2']);
    const [nccl] = planOf('gpu --cuda host --arch sm_90').binaries.slice(-1);
    assert.deepEqual(nccl?.architectures, [90]);
  });

  it('links the libraries that the engine loads from the TensorFlow directory', () => {
    const beside = (text: string) => planOf(text).links.map(([link]) => path.basename(link));
    assert.deepEqual(beside('gpu --cuda host'), ['libnccl.so.2']);
    assert.deepEqual(beside('gpu'), ['libnvrtc.so.12', 'libnvrtc-builtins.so.12.9', 'libnccl.so.2']);
    assert.ok(cudaOf('gpu').includes('libcublas.so.12'));
  });
});
