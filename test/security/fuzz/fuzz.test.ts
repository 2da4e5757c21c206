import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import path from 'node:path';
import { promisify } from 'node:util';

interface Result {
  name: string;
  refused: number;
}

async function fuzz(runs: number, reader = ''): Promise<Result[]> {
  const args = [path.join(import.meta.dirname, 'main.ts'), String(runs), process.env['SEED'] ?? '1', reader];
  const { stdout } = await promisify(execFile)(process.execPath, args, { maxBuffer: 1 << 28 });
  return stdout.split('\n').flatMap((line) => (line.startsWith('{"name"') ? [JSON.parse(line)] : []));
}

function assertAllRefuse(results: readonly Result[]): void {
  assert.ok(results.length > 30, JSON.stringify(results));
  // Otherwise the mutations never reach what the reader checks.
  assert.deepEqual(
    results.filter(({ refused }) => refused === 0),
    [],
  );
}

describe('every reader of models and data, with corrupt files @linux', function () {
  this.timeout(3_600_000);
  it('stays within 1.5 GB and finishes @e2e', async () => assertAllRefuse(await fuzz(20)));

  it('stays within 1.5 GB and finishes @long', async () => {
    // Models that are built are never disposed, since a worker builds only a few. Over thousands of inputs, they alone
    // would reach the limit, so each reader gets its own process.
    const results: Result[] = [];
    for (const { name } of await fuzz(1)) results.push(...(await fuzz(1000, name)));
    assertAllRefuse(results);
  });
});
