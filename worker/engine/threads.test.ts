import assert from 'node:assert/strict';
import { intraOpThreads } from './threads.ts';

describe('intraOpThreads', () => {
  const shared = (worldSize: number) => ({ HAYATE_HOSTS_FILE: '/hosts', HAYATE_CONFIG: JSON.stringify({ worldSize }) });

  it('gives all cores to a rank that does not share them', () => {
    assert.equal(intraOpThreads({}, 8), 8);
    assert.equal(intraOpThreads({ HAYATE_CONFIG: JSON.stringify({ worldSize: 4 }) }, 8), 8);
  });

  it('divides the cores among the ranks on one machine, with a minimum of one', () => {
    assert.deepEqual(
      [1, 2, 3, 4, 16].map((worldSize) => intraOpThreads(shared(worldSize), 8)),
      [8, 4, 2, 2, 1],
    );
  });

  it("divides a worker's cores among its local ranks", () => {
    const config = JSON.stringify({ worldSize: 16, processesPerWorker: 8 });
    assert.equal(intraOpThreads({ HAYATE_CONFIG: config }, 64), 8);
    assert.equal(intraOpThreads({ HAYATE_CONFIG: config, HAYATE_HOSTS_FILE: '/hosts' }, 64), 4);
  });

  it('uses one thread if the configuration is unreadable', () => {
    assert.equal(intraOpThreads({ HAYATE_HOSTS_FILE: '/hosts', HAYATE_CONFIG: '{' }, 8), 1);
    assert.equal(intraOpThreads({ HAYATE_HOSTS_FILE: '/hosts' }, 8), 1);
  });

  it('honours a numeric PJRT_NPROC', () => {
    assert.equal(intraOpThreads({ ...shared(4), PJRT_NPROC: '3' }, 8), 3);
    assert.equal(intraOpThreads({ PJRT_NPROC: 'many' }, 8), 8);
  });
});
