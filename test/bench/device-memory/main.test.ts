import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { emulatedGpu } from '../../../worker/engine/xla/testing/emulated-gpu/emulator.ts';
import type { Result } from './main.ts';

describe('bench device-memory on the emulated GPU @native', function () {
  this.timeout(300_000);

  it("measures what a rank holds outside its pool, and fails if that exceeds the account's allowances @slow", async () => {
    using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-account-'));
    const gpu = await emulatedGpu(directory.path, { memoryMiB: 79 * 1024, contextMiB: 3400, executableMiB: 1 });
    const args = [path.join(import.meta.dirname, '../main.ts'), 'device-memory', '--size', 'tiny', '--json'];
    const env = { ...process.env, ...gpu };
    const { status, stdout, stderr } = spawnSync(process.execPath, args, { env, encoding: 'utf8' });
    assert.equal(status, 1, stderr);
    assert.match(stdout, /^\{"bench":/, stderr);
    const [{ outsideBytes, problems }] = JSON.parse(stdout).results as [Result];
    const compiledMiB = outsideBytes.compiled / 2 ** 20;
    const trainedMiB = outsideBytes.trained / 2 ** 20;
    assert.ok(compiledMiB >= 3400 && trainedMiB > compiledMiB && trainedMiB < 3500, `${compiledMiB}, ${trainedMiB}`);
    assert.match(problems.join(), /^the memory outside the pool is 3\.\d+ GiB, not 3\.2\d GiB$/);
  });
});
