import assert from 'node:assert/strict';
import { mkdirSync, mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { prepareEngine, upgradeWarnings } from './prepare.ts';
import { xlaPaths } from './xla/paths.ts';

describe('upgradeWarnings', () => {
  it('warns only if the plugin is installed, its addon is from other sources, and no engine is selected', () => {
    using cache = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-outdated-'));
    const env = { XDG_CACHE_HOME: cache.path };
    const { root, plugin, addon } = xlaPaths(env, 'cpu');
    assert.deepEqual(upgradeWarnings(env), []);
    mkdirSync(path.dirname(plugin), { recursive: true });
    for (const file of [plugin, path.join(root, 'xla-addon-0123456789abcdef.node')]) writeFileSync(file, '');
    assert.match(upgradeWarnings(env).join(), /use the wasm engine; run npx hayate install cpu$/);
    assert.deepEqual(upgradeWarnings({ ...env, HAYATE_ENGINE: 'wasm' }), []);
    writeFileSync(addon, '');
    assert.deepEqual(upgradeWarnings(env), []);
  });
});

describe('prepareEngine', () => {
  it('fails on macOS with one error and no other output', async () => {
    for (const what of ['cpu', 'gpu', 'doctor'] as const) {
      const lines: string[] = [];
      const print = (line: string) => void lines.push(line);
      assert.equal(await prepareEngine(what, {}, print, print, 'darwin-arm64'), 1);
      assert.match(lines.join('\n'), /^XLA requires linux-x64, and this machine is darwin-arm64; .*$/);
    }
  });
});
