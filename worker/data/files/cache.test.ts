import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempDisposableSync, readdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { cachedFolder } from './cache.ts';

describe('an entry of the cache whose writer was killed', () => {
  it('is made again without waiting for the lock to age, and leaves no partial copy', async () => {
    using root = mkdtempDisposableSync(join(tmpdir(), 'hayate-cache-'));
    const key = 'a'.repeat(64);
    const script = `const { cachedFolder } = await import('${import.meta.resolve('./cache.ts')}');
      await cachedFolder({ root: '${root.path}', clock: Date.now }, '${key}', () => process.kill(process.pid, 'SIGKILL'));`;
    assert.equal(spawnSync(process.execPath, ['--input-type=module', '--eval', script]).signal, 'SIGKILL');
    assert.equal(readdirSync(root.path).length, 2);
    // With this clock, the lock never gets old.
    await cachedFolder({ root: root.path, clock: () => 1 }, key, async () => {});
    assert.deepEqual(readdirSync(root.path), [key]);
  });
});
