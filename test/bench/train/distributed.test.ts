import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { buildTraining } from '../../../worker/compile/build.ts';
import { openEngine } from '../../../worker/engine/open.ts';
import { WorkerRig } from '../../e2e/worker-group.ts';
import type { BenchDocument } from '../document.ts';
import { modelNamed, trainingOf } from '../models.ts';
import type { TrainedRank } from '../rank-messages.ts';
import { rankEnvironment } from './distributed.ts';
import { compareWithBaseline, summarizeRanks } from './distributed-summary.ts';

const main = fileURLToPath(new URL('../main.ts', import.meta.url));

type Summary = ReturnType<typeof summarizeRanks>;
type Result = Summary & { worldSize: number; residentBatch: boolean; baseline: ReturnType<typeof compareWithBaseline> };

const run = (...args: string[]) => promisify(execFile)(process.execPath, [main, 'train', '--model', 'mnist', ...args]);

async function bench(...args: string[]): Promise<Result> {
  const { stdout } = await run(...args, '--json');
  const { bench: name, results } = JSON.parse(stdout.trim().split('\n').at(-1)) as BenchDocument<Result>;
  assert.equal(name, 'train-distributed');
  return results[0] as Result;
}

describe('bench train --world-size @e2e', function () {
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

  it('gives each rank its own resident batch', async () => {
    const resident = await bench(...twoRanks, '--resident-batch');
    assert.deepEqual([resident.residentBatch, resident.identical], [true, true]);
    assert.notEqual(resident.ranks[0]?.weightsDigest, result.ranks[0]?.weightsDigest);
    assert.notEqual(resident.ranks[0]?.loss, resident.ranks[1]?.loss);
    assert.equal(resident.measuredPeakBytes, resident.predictedPeakBytes);
  });

  it("passes the planner's options to every rank", async () => {
    const args = ['--batch', '16', '--steps', '1', '--micro-batches', '4', '--recomputation', '1'];
    const { predictedPeakBytes, measuredPeakBytes, identical } = await bench('--world-size', '2', ...args);
    const request = { ...(await trainingOf(modelNamed('mnist'), { batch: '16' })), recycling: true };
    const engine = await openEngine('wasm');
    const ranks = { worldSize: 2, order: 'Priority' } as const;
    const { plan } = await buildTraining({ ...request, engine, ranks, microBatches: 4, recomputation: 1 });
    engine.dispose();
    assert.deepEqual([predictedPeakBytes, measuredPeakBytes, identical], [plan.peak.bytes, plan.peak.bytes, true]);
  });

  it('rejects unsupported options with a one-line error', async () => {
    const assertRejected = (args: string[], message: RegExp) =>
      assert.rejects(run(...args), (error: unknown) => {
        const { code, stderr } = error as { code: number; stderr: string };
        assert.match(stderr.trim(), message);
        return code === 2;
      });
    await assertRejected(['--world-size', '0'], /^--world-size 0: expected an integer from 1 to 64/);
    await assertRejected(
      ['--world-size', '2', '--engine', 'stock'],
      /^--engine stock does not support distributed training/,
    );
    await assertRejected(
      ['--world-size', '2', '--share-gpu'],
      /^--share-gpu is for several ranks on one GPU; add --device gpu/,
    );
  });
});

describe('rankEnvironment', () => {
  const gpu = { device: 'gpu', worldSize: 2, isGpuShared: false } as const;
  const visible = (env: NodeJS.ProcessEnv, rank: number) => rankEnvironment(gpu, rank, env, 8)['CUDA_VISIBLE_DEVICES'];

  it('assigns each rank one of the visible GPUs', () => {
    assert.deepEqual([visible({}, 0), visible({}, 1)], ['0', '1']);
    const given = { CUDA_VISIBLE_DEVICES: '3,GPU-7' };
    assert.deepEqual([visible(given, 0), visible(given, 1), visible(given, 2)], ['3', 'GPU-7', '']);
  });

  it('assigns all ranks the same GPU if it is shared', () => {
    const shared = (rank: number, env: NodeJS.ProcessEnv) =>
      rankEnvironment({ ...gpu, isGpuShared: true }, rank, env, 8)['CUDA_VISIBLE_DEVICES'];
    assert.deepEqual([shared(1, {}), shared(1, { CUDA_VISIBLE_DEVICES: '3,4' })], ['0', '3']);
  });

  it('divides the cores among CPU ranks and keeps CUDA_VISIBLE_DEVICES', () => {
    const env = rankEnvironment(
      { device: 'cpu', worldSize: 3, isGpuShared: false },
      1,
      { CUDA_VISIBLE_DEVICES: '0,1', A: 'b' },
      8,
    );
    assert.deepEqual(env, { CUDA_VISIBLE_DEVICES: '0,1', A: 'b', PJRT_NPROC: '2' });
    assert.equal(rankEnvironment(gpu, 0, { PJRT_NPROC: '7' }, 8)['PJRT_NPROC'], '7');
  });
});

describe('summarizeRanks', () => {
  const rank = (seconds: number[], weightsDigest: string): TrainedRank => ({
    seconds,
    exposedSeconds: seconds.map((each) => each / 10),
    endedMs: seconds.map((_, i) => 1000 * seconds.slice(0, i + 1).reduce((sum, each) => sum + each, 0)),
    loss: 1,
    weightsDigest,
    measuredPeakBytes: 8,
    allocatorPeakBytes: null,
    processPeakBytes: 9,
  });
  const options = { steps: 3, warmupSteps: 1, worldSize: 2, batchSize: 4 };
  const plan = { worldSize: 2, ranksPerHost: 1, order: 'Priority', chunkBytes: 64, buckets: [] } as const;
  const summary = (...ranks: TrainedRank[]) => summarizeRanks({ ranks, plan, predictedPeakBytes: 8 }, options);

  it('takes the median over timed steps of the slowest rank', () => {
    const { stepSeconds, windowSeconds, samplesPerSecond, ranks } = summary(
      rank([99, 1, 2, 3, 99], 'a'),
      rank([99, 5, 1, 1, 99], 'a'),
    );
    assert.deepEqual([stepSeconds, windowSeconds, samplesPerSecond], [3, 7 / 3, 8 / 3]);
    assert.deepEqual(
      ranks.map((each) => each.stepSeconds),
      [2, 1],
    );
  });

  it("compares with the baseline's slowest process and total throughput", () => {
    const baseline = (seconds: number) =>
      summarizeRanks(
        { ranks: [rank([1, seconds, seconds, seconds, 1], 'a')], plan, predictedPeakBytes: 8 },
        { ...options, worldSize: 1 },
      );
    const together = summary(rank([9, 3, 3, 3, 9], 'a'), rank([9, 3, 3, 3, 9], 'a'));
    assert.deepEqual(compareWithBaseline(together, [baseline(1), baseline(2)]), {
      processes: 2,
      stepSeconds: 2,
      stepRatio: 1.5,
      speedRatio: 8 / 3 / (4 + 2),
    });
  });

  it('detects diverged weights', () => {
    const steps = [1, 1, 1, 1, 1];
    assert.equal(summary(rank(steps, 'a'), rank(steps, 'a')).identical, true);
    assert.equal(summary(rank(steps, 'a'), rank(steps, 'b')).identical, false);
  });
});
