import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { cacheRoot } from '../../../worker/install/cache.ts';
import { directoryOf } from '../../../worker/install/wheel.ts';
import { pluginWheels } from '../../../worker/install/xla/wheels.ts';
import { prebuildAddon } from './prebuild.ts';

const checkout = path.resolve(import.meta.dirname, '../../..');

describe('the prebuilt addon @native', function () {
  this.timeout(600_000);
  /** A cache with the installed plugin and the prebuilt addon. */
  let env: { XDG_CACHE_HOME: string };
  let addon: string;
  before(async () => {
    env = { XDG_CACHE_HOME: mkdtempSync(path.join(tmpdir(), 'hayate-prebuilt-')) };
    addon = await prebuildAddon(cacheRoot(env), process.env, () => {});
    symlinkSync(directoryOf(cacheRoot(process.env), pluginWheels.cpu), directoryOf(cacheRoot(env), pluginWheels.cpu));
  });
  after(() => rmSync(env.XDG_CACHE_HOME, { recursive: true }));

  const readElf = (option: string) => execFileSync('readelf', ['--wide', option, addon], { encoding: 'utf8' });

  it('needs only the libraries and symbol versions of glibc 2.28', () => {
    const libraries = [...readElf('--dynamic').matchAll(/\(NEEDED\).*\[(.*)\]/g)].map(([, name]) => name!);
    assert.ok(libraries.includes('libc.so.6'));
    for (const name of libraries) assert.match(name, /^(libc|libm|libdl|librt|libpthread|ld-linux-x86-64)\.so\.\d$/);
    const versions = [...readElf('--version-info').matchAll(/Name: (\S+)/g)].map(([, name]) => name!);
    assert.ok(versions.length > 0);
    for (const version of versions) assert.ok(Number(/^GLIBC_2\.(\d+)/.exec(version)?.[1]) <= 28, version);
  });

  it("shares no symbol but Node-API's with the C++ runtime of Node and the plugins", () => {
    const symbols = [...readElf('--dyn-syms').matchAll(/ (?:GLOBAL|WEAK) +\w+ +\w+ (\S+)/g)].map(([, name]) => name!);
    assert.ok(symbols.includes('napi_register_module_v1'));
    assert.deepEqual(
      symbols.filter((name) => !/^(napi|node_api)_|@GLIBC_/.test(name)),
      [],
    );
  });

  it('passes the tests of the PJRT client, which include errors from the plugin and from other threads', () => {
    const args = ['node_modules/mocha/bin/mocha.js', '--forbid-pending', 'worker/engine/xla/pjrt/client.test.ts'];
    const options = {
      cwd: checkout,
      env: { ...process.env, ...env, HAYATE_TEST_DEVICE: 'cpu' },
      encoding: 'utf8',
    } as const;
    const { status, stdout, stderr } = spawnSync(process.execPath, args, options);
    assert.equal(status, 0, stdout + stderr);
  });
});
