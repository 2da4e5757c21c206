import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import path from 'node:path';
import { promisify } from 'node:util';

async function fuzz(runs: number): Promise<void> {
  const args = [path.join(import.meta.dirname, 'main.ts'), String(runs), process.env['SEED'] ?? '1'];
  const { stdout } = await promisify(execFile)(process.execPath, args, { maxBuffer: 1 << 28 });
  const results = stdout.split('\n').flatMap((line) => (line.startsWith('{"name"') ? [JSON.parse(line)] : []));
  assert.ok(results.length > 30, stdout);
  // Otherwise the mutations never reach what the reader checks.
  assert.deepEqual(
    results.filter(({ refused }) => refused === 0),
    [],
  );
}

describe('every reader of models and data, with corrupt files @linux', function () {
  this.timeout(3_600_000);
  it('stays within 1.5 GB and finishes @e2e', () => fuzz(20));
  it('stays within 1.5 GB and finishes @long', () => fuzz(1000));
});
