import assert from 'node:assert/strict';
import type { Addon } from '../../install/addon-api.ts';
import { gpuSettings } from '../gpu-settings.ts';
import { openOnGpu } from './context.ts';

type Env = Parameters<typeof gpuSettings>[1];

/** Fakes the addon. `failure` is thrown for the custom allocator or, with `always`, for every allocator. */
function opened(env: Env, failure?: { code: string; message: string; always?: boolean }) {
  const limits: unknown[] = [];
  const logs: string[] = [];
  const addon: Pick<Addon, 'setEnvironment' | 'createContext'> = {
    setEnvironment: () => undefined,
    createContext: (...all) => {
      limits.push(all[5]);
      if (failure !== undefined && (failure.always === true || all[5] !== undefined)) {
        throw Object.assign(new Error(failure.message), { code: failure.code, op: '' });
      }
      return limits.length as never;
    },
  };
  const open = () => openOnGpu(addon, gpuSettings('float32', env), 2, (line) => logs.push(line));
  return { open, limits, logs };
}

const unmapped = { code: 'UNIMPLEMENTED', message: "this GPU's driver cannot map memory" };

describe('openOnGpu', () => {
  it('uses the custom allocator by default and passes it the limit', () => {
    const free = opened({});
    free.open();
    const limited = opened({ HAYATE_GPU_MEMORY_LIMIT_MIB: '512' });
    limited.open();
    assert.deepEqual([...free.limits, ...limited.limits], [2 ** 24, 512]);
    const driver = opened({ HAYATE_GPU_ALLOCATOR: 'driver' });
    driver.open();
    assert.deepEqual(driver.limits, [undefined]);
  });

  it('warns and falls back to the driver allocator if memory mapping is unsupported', () => {
    const { open, limits, logs } = opened({}, unmapped);
    assert.equal(open(), 2);
    assert.deepEqual(limits, [2 ** 24, undefined]);
    assert.deepEqual(logs, [
      "this GPU's driver cannot map memory; falling back to the driver allocator, which adds 1 to 2 % to the step time",
    ]);
  });

  it('reports the error if the fallback also fails', () => {
    const { open, limits } = opened({}, { ...unmapped, always: true });
    assert.throws(open, { code: 'engineMissing', message: /^the GPU cannot be used: / });
    assert.deepEqual(limits, [2 ** 24, undefined]);
  });

  it('does not fall back if the user set the allocator or a limit', () => {
    for (const env of [{ HAYATE_GPU_ALLOCATOR: 'own' }, { HAYATE_GPU_MEMORY_LIMIT_MIB: '512' }]) {
      const { open, logs } = opened(env, unmapped);
      assert.throws(open, {
        code: 'engineMissing',
        message:
          "the GPU cannot be used: this GPU's driver cannot map memory; set HAYATE_GPU_ALLOCATOR=pool, which also enforces a memory limit, or driver, which does not",
      });
      assert.deepEqual(logs, []);
    }
  });

  it('suggests the doctor command for other errors', () => {
    for (const code of ['FAILED_PRECONDITION', 'UNIMPLEMENTED']) {
      const { open, logs } = opened({}, { code, message: 'TensorFlow cannot use the GPU', always: true });
      assert.throws(open, {
        code: 'engineMissing',
        message: /^the GPU cannot be used: TensorFlow cannot use the GPU; npx hayate native doctor/,
      });
      assert.deepEqual(logs, []);
    }
  });
});
