import assert from 'node:assert/strict';
import { completeBoth, inOneWorker, onGpus, onNode, otherRig, restartMps, rig, shareOneGpu } from './gpu-rig.ts';
import { complete, outputs, programNamed } from './outcomes.ts';
import { rankPids } from './rank-processes.ts';
import type { WorkerGroupOptions } from './worker-group.ts';

describe('2 × 2 ranks that shard in two levels, on emulated nodes @gpu', function () {
  shareOneGpu(this);
  this.timeout(400_000);

  const jobOf = (options: WorkerGroupOptions): WorkerGroupOptions => ({
    ...onGpus,
    ...inOneWorker(2),
    program: programNamed('accumulating'),
    worldSize: 4,
    globalBatchSize: 32,
    microBatchSize: 2,
    steps: 4,
    everySteps: 2,
    deterministic: true,
    envByWorker: [0, 1].map((node) => ({ ...onNode(node), NCCL_SOCKET_IFNAME: 'lo', NCCL_NET: 'Socket' })),
    ...options,
  });

  for (const sharding of ['Optimizer', 'Hybrid', 'Full'] as const) {
    it(`end with the loss of an unsharded run: ${sharding}`, async () => {
      const runs = await completeBoth(jobOf({ sharding }), jobOf({ sharding: 'None' }));
      const [actual, expected] = runs.map(({ reports }) => reports[0]!.loss!) as [number, number];
      assert.ok(Math.abs(actual / expected - 1) < 1e-4, `${actual} sharded, ${expected} unsharded`);
    });
  }

  it('end near the loss of an exact run with Int8', async () => {
    const runs = await completeBoth(
      jobOf({ sharding: 'Optimizer', quantization: 'Int8' }),
      jobOf({ sharding: 'None' }),
    );
    const [actual, expected] = runs.map(({ reports }) => reports[0]!.loss!) as [number, number];
    assert.ok(actual !== expected && Math.abs(actual / expected - 1) < 2e-3, `${actual} quantized, ${expected} exact`);
  });

  for (const format of [{ gradientPrecision: 'BFloat16' }, { quantization: 'Int4' }] as const)
    it(`resume to the same weights with ${Object.values(format).join()} gradients, after a rank is killed within a step`, async () => {
      const options = { sharding: 'Hybrid', precision: 'BFloat16', ...format } as const;
      const workers = rig.start(jobOf({ ...options, parameters: { fault: { rank: 3, step: 3, kind: 'hang' } } }));
      await workers[0]!.waitForOutput(/wrote \S+step-2\./);
      process.kill(rankPids(workers[1]!)[1]!, 'SIGKILL');
      const [first] = await Promise.all(workers.map(({ ended }) => ended));
      assert.equal(first!.code, 10, outputs(workers));
      await restartMps();
      const resumed = await complete(rig, jobOf({ ...options, attempt: 2 }));
      assert.match(outputs(resumed.workers), /from step 2 to 4/);
      assert.equal(resumed.digest, (await complete(otherRig, jobOf(options))).digest);
    });
});
