import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { WorkerRig } from '../../e2e/worker-group.ts';
import type { BenchDocument } from '../document.ts';
import type { compareWithBaseline, summarizeRanks } from './distributed-summary.ts';

const main = fileURLToPath(new URL('../main.ts', import.meta.url));

type Summary = ReturnType<typeof summarizeRanks>;
type Result = Summary & { worldSize: number; residentBatch: boolean; baseline: ReturnType<typeof compareWithBaseline> };

const run = (...args: string[]) => promisify(execFile)(process.execPath, [main, 'train', '--model', 'mnist', ...args]);

async function bench(...args: string[]): Promise<Result> {
  const { stdout } = await run(...args, '--json');
  const { bench: name, results } = JSON.parse(stdout.trim().split('\n').at(-1)!) as BenchDocument<Result>;
  assert.equal(name, 'train-distributed');
  return results[0] as Result;
}

describe('bench train --world-size @long', function () {
  this.timeout(120_000);
  const twoRanks = ['--world-size', '2', '--batch', '16', '--warm-up', '2', '--steps', '3'];
  let result: Result;

  before(async () => {
    result = await bench(...twoRanks);
  });

  it('runs one process per rank and reaches the same weights as real workers', async () => {
    assert.deepEqual([result.worldSize, result.identical, result.ranks.length], [2, true, 2]);
    assert.ok(result.stepSeconds > 0 && result.windowSeconds > 0 && result.allReducedBytes > 0);
    assert.equal(result.samplesPerSecond, 32 / result.stepSeconds);
    assert.equal(result.measuredPeakBytes, result.predictedPeakBytes);
    const { processes, stepSeconds, stepRatio, speedRatio } = result.baseline;
    assert.equal(processes, 2);
    assert.equal(stepRatio, result.windowSeconds / stepSeconds);
    assert.ok(speedRatio > 0 && speedRatio < 10);
    const rig = new WorkerRig();
    try {
      const workers = rig.start({ worldSize: 2, program: { builtin: 'mnist' }, globalBatchSize: 32, steps: 2 + 3 + 1 });
      const ended = await Promise.all(workers.map((worker) => worker.ended));
      assert.ok(ended.every(({ code }) => code === 0));
      assert.deepEqual(
        result.ranks.map(({ weightsDigest }) => weightsDigest),
        rig.reports(2).map(({ weightsDigest }) => weightsDigest),
      );
    } finally {
      await rig.close();
    }
  });
});
