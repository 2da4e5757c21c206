import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import path from 'node:path';

/** The benchmark checks each result, and fails if one is wrong. It does not fail for a missed goal. */
function assertPasses(...options: string[]): void {
  const args = [path.resolve(import.meta.dirname, '../../bench/main.ts'), 'recovery', ...options];
  assert.equal(spawnSync(process.execPath, args, { stdio: 'inherit' }).status, 0);
}

describe('jobs on several real nodes @long @linux', function () {
  this.timeout(7_200_000);

  it('recover from each kind of fault, with the result of an undisturbed job', () => assertPasses());

  it('end with that result after 20 minutes of random faults, with three seeds', () => assertPasses('--soak=1,2,3'));
});
