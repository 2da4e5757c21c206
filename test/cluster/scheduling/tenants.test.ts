import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import path from 'node:path';

describe('an operator on a real API server @long @linux', () => {
  it("survives its tenants' large objects at full size, and a silent policy engine for a minute", function () {
    this.timeout(3_600_000);
    const grep = '--grep=large objects|silent policy engine';
    const mocha = ['npx', 'mocha', '--config', path.join(import.meta.dirname, 'mocha.json'), grep];
    const args = [path.join(import.meta.dirname, '../main.ts'), '--control-plane', '--', ...mocha, '--fail-zero'];
    const env = { ...process.env, HAYATE_TEST_FULL_SIZE: 'true' };
    assert.equal(spawnSync(process.execPath, args, { env, stdio: 'inherit' }).status, 0);
  });
});
