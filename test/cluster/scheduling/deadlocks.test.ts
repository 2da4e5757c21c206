import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import path from 'node:path';

describe('competing jobs on a real scheduler @long @linux', () => {
  it('resolve their deadlocks in 10 of 10 rounds', function () {
    this.timeout(3_600_000);
    const mocha = ['npx', 'mocha', '--config', path.join(import.meta.dirname, 'mocha.json'), '--grep=deadlock'];
    const args = [path.join(import.meta.dirname, '../main.ts'), '--control-plane', '--', ...mocha, '--fail-zero'];
    const env = { ...process.env, HAYATE_TEST_ROUNDS: '10' };
    assert.equal(spawnSync(process.execPath, args, { env, stdio: 'inherit' }).status, 0);
  });
});
