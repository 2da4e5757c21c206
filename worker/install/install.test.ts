import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { cacheRoot } from './cache.ts';
import type { Machine } from './cuda/gpu-support.ts';
import { missingXlaComponents } from './install.ts';
import { withLock } from './lock.ts';
import { missingPrerequisites } from './machine.ts';
import { xlaPaths } from './xla/paths.ts';

const readyMachine: Machine = {
  platform: 'linux-x64',
  glibc: '2.36',
  python: 'Python 3.11.2',
  pip: 'pip 23',
  compiler: 'g++ 12',
  nodeHeaders: '/node/include',
  freeBytes: 1e12,
  gpus: [],
  visibleDevices: undefined,
  memoryLimitMib: undefined,
  cudaFiles: [],
};
const all = { diskBytes: 1.5e9, addon: true };

describe('missingPrerequisites', () => {
  it('finds nothing missing on a machine that has everything', () => {
    assert.deepEqual(missingPrerequisites(readyMachine, all), []);
  });

  it('reports all missing prerequisites together', () => {
    const bare = {
      ...readyMachine,
      glibc: '2.17',
      python: undefined,
      pip: undefined,
      compiler: undefined,
      nodeHeaders: undefined,
    };
    const problems = missingPrerequisites({ ...bare, freeBytes: 1e6 }, all).join('\n');
    for (const word of [/glibc 2\.28.* 2\.17/, /python3/, /1\.5 GB.*0\.0 GB/, /g\+\+/, /npm install/]) {
      assert.match(problems, word);
    }
  });

  it('reports missing pip and unsupported platforms', () => {
    assert.match(missingPrerequisites({ ...readyMachine, pip: undefined }, all).join(), /^pip is missing/);
    assert.match(missingPrerequisites({ ...readyMachine, platform: 'darwin-arm64' }, all).join(), /darwin-arm64/);
  });

  it('rejects musl', () => {
    assert.match(missingPrerequisites({ ...readyMachine, glibc: undefined }, all).join(), /a different C library/);
  });

  it('includes the disk space for the CUDA libraries', () => {
    const tight = { ...readyMachine, freeBytes: 2e9 };
    assert.deepEqual(missingPrerequisites(tight, all), []);
    const needs = missingXlaComponents(xlaPaths({ XDG_CACHE_HOME: '/nowhere' }, 'gpu'));
    assert.match(missingPrerequisites(tight, needs).join(), /2\.3 GB.*2\.0 GB are free/);
    assert.match(
      missingPrerequisites({ ...tight, python: undefined }, { diskBytes: 1, addon: false }).join(),
      /^python3/,
    );
  });

  it('ignores the prerequisites of components that are already installed', () => {
    const poor = { ...readyMachine, python: undefined, pip: undefined, freeBytes: 0 };
    assert.deepEqual(missingPrerequisites(poor, { diskBytes: 0, addon: true }), []);
  });
});

describe('cacheRoot', () => {
  it('uses XDG_CACHE_HOME, then the home directory, then /var/cache', () => {
    const roots = [{ XDG_CACHE_HOME: '/x', HOME: '/h' }, { XDG_CACHE_HOME: '', HOME: '/h' }, {}].map((env) =>
      cacheRoot(env),
    );
    assert.deepEqual(roots, ['/x/hayate/native', '/h/.cache/hayate/native', '/var/cache/hayate/native']);
  });
});

describe('withLock @native', () => {
  it('serializes callers', async () => {
    const name = `test ${process.pid}`;
    const log: string[] = [];
    const second = Promise.withResolvers<undefined>();
    const entered = Promise.withResolvers<undefined>();
    const first = async () => {
      log.push('one');
      entered.resolve(undefined);
      await second.promise;
      log.push('done');
    };
    const one = withLock(name, first, () => {});
    await entered.promise;
    const two = withLock(
      name,
      async () => void log.push('two'),
      () => {
        log.push('waits');
        second.resolve(undefined);
      },
    );
    await Promise.all([one, two]);
    assert.deepEqual(log, ['one', 'waits', 'done', 'two']);
  });

  it('releases the lock when its holder is killed', async () => {
    const name = `test killed ${process.pid}`;
    const lock = JSON.stringify(new URL('./lock.ts', import.meta.url).href);
    const code = `import(${lock}).then(({ withLock }) => withLock(${JSON.stringify(name)}, () => {
      console.log('held');
      return new Promise(() => setInterval(() => {}, 1000));
    }, () => {}));`;
    const child = spawn(process.execPath, ['-e', code], { stdio: ['ignore', 'pipe', 'inherit'] });
    await new Promise((resolve) => child.stdout.once('data', resolve));
    let waited = false;
    const entered = withLock(
      name,
      () => Promise.resolve(true),
      () => {
        waited = true;
        child.kill('SIGKILL');
      },
    );
    assert.deepEqual([await entered, waited], [true, true]);
  });
});
