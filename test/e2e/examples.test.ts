import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { globSync } from 'node:fs';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';

const root = path.resolve(import.meta.dirname, '../..');
const hayate = path.join(root, 'deploy/cli/hayate.js');
/** Order matters: one example starts from the weights of another. */
const examples = globSync('crds/examples/*.yaml', { cwd: root }).toSorted();

/** The fields of the last `--json` line that this test checks. */
interface FinishedEvent {
  event: string;
  phase: string;
  accuracy: number;
  ranks: { rank: number; weightsDigest: string }[];
  memory: { predictedPeakBytes: number; measuredPeakBytes: number; stockPeakBytes: number };
}

describe('every example @e2e', () => {
  it('is discovered', () => assert.ok(examples.length >= 2));

  let directory: string;
  before(async () => {
    directory = await mkdtemp(path.join(tmpdir(), 'hayate-example-'));
  });
  after(() => rm(directory, { recursive: true, force: true }));

  for (const example of examples) {
    it(`runs to completion and reaches its target accuracy: ${path.basename(example)}`, async function () {
      this.timeout(240_000);
      const args = [hayate, 'run', path.join(root, example), '--json', '--directory', directory];
      const { stdout } = await promisify(execFile)(process.execPath, args, { cwd: directory });
      const events = stdout
        .trimEnd()
        .split('\n')
        .map((line) => JSON.parse(line) as FinishedEvent);
      const finished = events.at(-1);
      assert.ok(finished !== undefined);
      assert.equal(finished.event, 'finished');
      assert.equal(finished.phase, 'Succeeded');
      assert.ok(finished.accuracy >= 0.97, `accuracy ${finished.accuracy}`);
      assert.ok(finished.ranks.length > 1);
      assert.equal(new Set(finished.ranks.map((rank) => rank.weightsDigest)).size, 1);
      assert.equal(finished.memory.measuredPeakBytes, finished.memory.predictedPeakBytes);
      assert.ok(finished.memory.measuredPeakBytes < finished.memory.stockPeakBytes);
    });
  }
});
