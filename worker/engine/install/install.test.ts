import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { createHash } from 'node:crypto';
import { chmodSync, existsSync, mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { cachePaths } from './cache.ts';
import type { Machine } from './hardware.ts';
import { InstallError } from './install-error.ts';
import { missingXlaComponents } from './install-xla.ts';
import { withLock } from './lock.ts';
import { missingPrerequisites } from './machine.ts';
import { cpuRelease, type Release } from './release.ts';
import { installLibrary } from './wheel.ts';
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
const all = { diskBytes: cpuRelease.diskBytes, addon: true };

describe('missingPrerequisites @native', () => {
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
    for (const word of [/glibc 2\.27.* 2\.17/, /python3/, /1\.5 GB.*0\.0 GB/, /g\+\+/, /npm install/]) {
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

describe('cachePaths @native', () => {
  it('use XDG_CACHE_HOME, then the home directory, then /var/cache', () => {
    const roots = [{ XDG_CACHE_HOME: '/x', HOME: '/h' }, { XDG_CACHE_HOME: '', HOME: '/h' }, {}].map(
      (env) => cachePaths(env, cpuRelease).root,
    );
    assert.deepEqual(roots, ['/x/hayate/native', '/h/.cache/hayate/native', '/var/cache/hayate/native']);
  });

  it('use a separate addon for each library', () => {
    const [one, other] = [cpuRelease, { ...cpuRelease, sha256: 'x' }].map((release) => cachePaths({}, release).addon);
    assert.notEqual(one, other);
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

describe('installLibrary @native', () => {
  let root: string;
  let release: Release;
  const wheelText = 'a wheel';
  beforeEach(() => {
    root = mkdtempSync(path.join(tmpdir(), 'hayate-install-'));
    release = { ...cpuRelease, sha256: createHash('sha256').update(wheelText).digest('hex') };
  });
  afterEach(() => rmSync(root, { recursive: true }));

  /** Runs `body` with a fake python3. A download writes a wheel with `contents`, and unpacking creates a library. */
  const withPython = async (contents: string, body: () => Promise<void>) => {
    const bin = path.join(root, 'bin');
    mkdirSync(bin);
    const script = `#!/bin/sh
if [ "$1" = -c ]; then mkdir -p "$4/tensorflow/include" && exit; fi
for last; do :; done
echo "$@" >> ${root}/requests
printf '${contents}' > "$last/some.whl"
`;
    writeFileSync(path.join(bin, 'python3'), script);
    chmodSync(path.join(bin, 'python3'), 0o755);
    const before = process.env['PATH'];
    process.env['PATH'] = `${bin}:${before}`;
    try {
      await body();
    } finally {
      process.env['PATH'] = before;
    }
  };

  it('installs the library and cleans up', async () => {
    const paths = cachePaths({ XDG_CACHE_HOME: root }, release);
    await withPython(wheelText, () => installLibrary(release, paths, () => {}));
    assert.deepEqual(readdirSync(paths.root), [release.name]);
    assert.ok(existsSync(path.join(paths.library, 'include')));
  });

  it('rejects and removes a wheel with the wrong digest', async () => {
    const paths = cachePaths({ XDG_CACHE_HOME: root }, release);
    await withPython('another', () =>
      assert.rejects(
        installLibrary(release, paths, () => {}),
        (error: unknown) => error instanceof InstallError && error.message.includes(release.sha256),
      ),
    );
    assert.deepEqual(readdirSync(paths.download), []);
    assert.ok(!existsSync(paths.library));
  });

  it('reuses a complete wheel and downloads a truncated one again', async () => {
    const paths = cachePaths({ XDG_CACHE_HOME: root }, release);
    mkdirSync(paths.download, { recursive: true });
    writeFileSync(path.join(paths.download, 'some.whl'), wheelText.slice(1));
    await withPython(wheelText, async () => {
      await installLibrary(release, paths, () => {});
      assert.ok(existsSync(path.join(root, 'requests')));
      rmSync(path.join(root, 'requests'));
      rmSync(paths.library, { recursive: true });
      mkdirSync(paths.download, { recursive: true });
      writeFileSync(path.join(paths.download, 'some.whl'), wheelText);
      await installLibrary(release, paths, () => {});
    });
    assert.ok(!existsSync(path.join(root, 'requests')));
  });
});
