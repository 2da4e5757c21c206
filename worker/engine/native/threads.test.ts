import assert from 'node:assert/strict';
import { sessionConfig } from './session-config.ts';
import { opThreads } from './threads.ts';

describe('opThreads', () => {
  const shared = (worldSize: number) => ({ HAYATE_HOSTS_FILE: '/hosts', HAYATE_CONFIG: JSON.stringify({ worldSize }) });

  it('gives all cores to a rank that does not share them', () => {
    assert.equal(opThreads({}, 8), 8);
    assert.equal(opThreads({ HAYATE_CONFIG: JSON.stringify({ worldSize: 4 }) }, 8), 8);
  });

  it('divides the cores among the ranks on one machine, with a minimum of one', () => {
    assert.deepEqual(
      [1, 2, 3, 4, 16].map((worldSize) => opThreads(shared(worldSize), 8)),
      [8, 4, 2, 2, 1],
    );
  });

  it("divides a worker's cores among its local ranks", () => {
    const config = JSON.stringify({ worldSize: 16, processesPerWorker: 8 });
    assert.equal(opThreads({ HAYATE_CONFIG: config }, 64), 8);
    assert.equal(opThreads({ HAYATE_CONFIG: config, HAYATE_HOSTS_FILE: '/hosts' }, 64), 4);
  });

  it('uses one thread if the configuration is unreadable', () => {
    assert.equal(opThreads({ HAYATE_HOSTS_FILE: '/hosts', HAYATE_CONFIG: '{' }, 8), 1);
    assert.equal(opThreads({ HAYATE_HOSTS_FILE: '/hosts' }, 8), 1);
  });

  it('honours a numeric HAYATE_NATIVE_THREADS', () => {
    assert.equal(opThreads({ ...shared(4), HAYATE_NATIVE_THREADS: '3' }, 8), 3);
    assert.equal(opThreads({ HAYATE_NATIVE_THREADS: 'many' }, 8), 8);
  });
});

describe('sessionConfig', () => {
  it('encodes the thread counts', () => {
    assert.deepEqual([...sessionConfig(3)], [16, 3, 40, 1]);
  });
});
