import assert from 'node:assert/strict';
import { gpuEnvironment, gpuSettings } from './gpu-settings.ts';
import { sessionConfig } from './session-config.ts';

describe('gpuSettings', () => {
  it('defaults to the custom allocator with no limit', () => {
    assert.deepEqual(gpuSettings('tf32', {}), {
      precision: 'tf32',
      deterministic: false,
      memoryLimitMib: undefined,
      allocator: 'own',
      mayFallBack: true,
      imageFormats: ['NHWC', 'NCHW'],
    });
  });

  it('accepts the plain layout and rejects unknown layouts', () => {
    assert.deepEqual(gpuSettings('tf32', { HAYATE_GPU_LAYOUT: 'plain' }).imageFormats, []);
    assert.throws(() => gpuSettings('tf32', { HAYATE_GPU_LAYOUT: 'nchw' }), /"nchw" is not one of NHWC, NCHW, plain/);
  });

  it('reports all invalid values together', () => {
    const env = {
      HAYATE_GPU_MEMORY_LIMIT_MIB: '4 GB',
      HAYATE_GPU_ALLOCATOR: 'Pool',
      HAYATE_GPU_DETERMINISTIC: 'yes',
      HAYATE_GPU_LAYOUT: '',
    };
    assert.throws(() => gpuSettings('tf32', env), {
      code: 'engineMissing',
      message:
        'HAYATE_GPU_ALLOCATOR: "Pool" is not one of own, driver, pool; HAYATE_GPU_DETERMINISTIC: "yes" is not one of 0, 1; HAYATE_GPU_MEMORY_LIMIT_MIB: "4 GB" is not a positive number of MiB',
    });
  });

  it('enforces a limit with the custom allocator, or with pool in place of driver', () => {
    assert.equal(gpuSettings('tf32', { HAYATE_GPU_MEMORY_LIMIT_MIB: '512' }).allocator, 'own');
    const env = { HAYATE_GPU_MEMORY_LIMIT_MIB: '512', HAYATE_GPU_ALLOCATOR: 'driver' };
    assert.equal(gpuSettings('tf32', env).allocator, 'pool');
  });

  it('gives TensorFlow the driver allocator alongside the custom allocator', () => {
    const settings = gpuSettings('float32', { HAYATE_GPU_ALLOCATOR: 'own' });
    assert.deepEqual([settings.allocator, settings.mayFallBack], ['own', false]);
    const driver = gpuSettings('float32', { HAYATE_GPU_ALLOCATOR: 'driver' });
    assert.deepEqual(gpuEnvironment(settings), gpuEnvironment(driver));
  });

  it('reads all settings from the environment', () => {
    const env = {
      HAYATE_GPU_MEMORY_LIMIT_MIB: '1024',
      HAYATE_GPU_ALLOCATOR: 'pool',
      HAYATE_GPU_DETERMINISTIC: '1',
      HAYATE_GPU_LAYOUT: 'NCHW',
    };
    const settings = gpuSettings('float32', env);
    assert.deepEqual(settings, {
      precision: 'float32',
      deterministic: true,
      memoryLimitMib: 1024,
      allocator: 'pool',
      mayFallBack: false,
      imageFormats: ['NCHW'],
    });
    const always = ['CUDA_DEVICE_MAX_CONNECTIONS', '8'];
    assert.deepEqual(gpuEnvironment(settings), [...always, 'TF_DETERMINISTIC_OPS', '1']);
    assert.deepEqual(gpuEnvironment(gpuSettings('float32', {})), [...always, 'TF_GPU_ALLOCATOR', 'cuda_malloc_async']);
  });
});

describe('sessionConfig', () => {
  const gpu = gpuSettings('float32', {});

  it('configures no GPU for CPU use, and otherwise one with allow_growth and no allocation retries', () => {
    const cpu = [10, 7, 10, 3, 67, 80, 85, 16, 1, 10, 7, 10, 3, 71, 80, 85, 16];
    assert.deepEqual([...sessionConfig({ opThreads: 3 })], [...cpu, 0, 16, 3, 40, 1]);
    const grown = [50, 6, 32, 1, 74, 2, 96, 1];
    assert.deepEqual([...sessionConfig({ opThreads: 3, gpu })], [...cpu, 1, 16, 3, 40, 1, ...grown]);
  });

  it('encodes a memory limit as a virtual device', () => {
    const limited = sessionConfig({ opThreads: 1, gpu: { ...gpu, allocator: 'pool', memoryLimitMib: 1024 } });
    const mebibytes = [...new Uint8Array(Float32Array.of(1024).buffer)];
    assert.deepEqual([...limited].slice(-13), [50, 11, 74, 9, 10, 5, 13, ...mebibytes, 96, 1]);
    // The custom allocator enforces the limit, so TensorFlow does not need it.
    const own = sessionConfig({ opThreads: 1, gpu: { ...gpu, allocator: 'own', memoryLimitMib: 1024 } });
    assert.deepEqual([...own], [...sessionConfig({ opThreads: 1, gpu: { ...gpu, allocator: 'own' } })]);
  });
});
