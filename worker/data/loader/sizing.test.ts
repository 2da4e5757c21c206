import assert from 'node:assert/strict';
import { configVariable } from '@hayate/crds/worker-config.ts';
import { type LoaderLoad, loaderLimits, sizeLibuvPool, threadsToAdd } from './sizing.ts';

describe('the size of the loader pool', () => {
  const env = { [configVariable]: JSON.stringify({ worldSize: 16, processesPerWorker: 4 }) };
  const busy = { threads: 0, starved: 1, utilization: 1, msPerSample: 1, threadBytes: 1e8, availableBytes: 1e11 };
  const added = (load: Partial<LoaderLoad>, cores = 24) => threadsToAdd({ ...busy, ...load }, loaderLimits(env, cores));

  it("doubles up to the rank's share of the cores", () => {
    assert.deepEqual(
      [0, 2, 4, 6].map((threads) => added({ threads })),
      [2, 2, 2, 0],
    );
    assert.equal(added({}, 4), 0);
  });

  it('stays zero if training does not wait, threads would idle, samples are cheap or memory is short', () => {
    for (const load of [{ starved: 0.1 }, { utilization: 0.2 }, { msPerSample: 0.005 }, { threadBytes: 1e10 }])
      assert.equal(added(load), 0);
  });

  it("sets libuv's pool size, unless the user has", () => {
    for (const [given, expected] of [
      [undefined, '6'],
      ['3', '3'],
    ]) {
      const variables = { ...env, UV_THREADPOOL_SIZE: given };
      sizeLibuvPool(variables, 24);
      assert.equal(variables.UV_THREADPOOL_SIZE, expected);
    }
  });
});
