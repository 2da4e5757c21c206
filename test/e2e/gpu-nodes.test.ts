import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { failureClass } from '@hayate/crds/exit-codes.ts';
import { configure, inNamespaces } from '../faults/namespaces.ts';
import {
  completeBoth,
  images,
  inOneWorker,
  isDryRun,
  long,
  onGpus,
  onNode,
  otherRig,
  restartMps,
  rig,
  shareOneGpu,
} from './gpu-rig.ts';
import { complete, outputs } from './outcomes.ts';
import { rankPids } from './rank-processes.ts';

describe('2 × 2 ranks on emulated nodes @gpu', function () {
  shareOneGpu(this);

  it("train GPT-2 through NCCL's network like a single rank, and bitwise identically despite five kills", async function () {
    this.timeout(600_000);
    const tiny = { layers: 1, heads: 2, hiddenSize: 32, sequenceLength: 32, vocabularySize: 256 };
    const single = () =>
      ({
        ...images,
        program: { builtin: 'gpt2' },
        parameters: isDryRun ? tiny : { sequenceLength: 256 },
        precision: 'BFloat16',
        worldSize: 1,
        globalBatchSize: 16,
        steps: isDryRun ? 200 : 80,
        everySteps: 10,
        startupSeconds: 300,
        env: { ...onGpus.env, HAYATE_GPU_MEMORY_LIMIT_MIB: '8192' },
      }) as const;
    const job = () => {
      const env = { ...single().env, CUDA_VISIBLE_DEVICES: '0,0' };
      const envByWorker = [0, 1].map((node) => ({
        ...onNode(node),
        NCCL_SOCKET_IFNAME: 'lo',
        NCCL_NET: 'Socket',
      }));
      return { ...single(), worldSize: 4, processesPerWorker: 2, env, envByWorker };
    };
    for (const attempt of [1, 2, 3, 4, 5]) {
      const workers = rig.start({ ...job(), attempt });
      await workers[0]!.waitForOutput(attempt === 1 ? /wrote .*step-/ : /from step [1-9]\d* to/);
      // Some kills come before the launch order is planned, and some after.
      await sleep(isDryRun ? 0 : 500 * attempt);
      const victim = attempt % 4;
      process.kill(rankPids(workers[victim >> 1]!)[victim % 2]!, 'SIGKILL');
      const other = await workers[1 - (victim >> 1)]!.ended;
      // The victim's neighbor shares its MPS server, so its GPU may fault, which it can report first.
      const hasFaulted = /failed first \(deviceFailed\)/.test(other.termination?.message ?? '');
      const blamed = hasFaulted ? victim ^ 1 : victim;
      assert.deepEqual([other.code, other.termination?.blamedRank], [10, blamed], outputs(workers));
      await workers[victim >> 1]!.ended;
      await restartMps();
    }
    const [resumed, baseline] = await completeBoth({ ...job(), attempt: 6 }, { ...job(), everySteps: 1000 });
    assert.equal(resumed.digest, baseline.digest);
    const { network } = baseline.reports[0]!.communication;
    if (!isDryRun) assert.deepEqual([network?.name, network?.nodes], ['Socket', 2]);
    const alone = await complete(otherRig, { ...single(), everySteps: 1000, jobUid: 'uid-2' });
    const [actual, expected] = [baseline, alone].map(({ reports }) => reports[0]!.loss!) as [number, number];
    console.log(`      loss ${actual} on 2 × 2 ranks, ${expected} on one; ${JSON.stringify(network)}`);
    assert.ok(Math.abs(actual / expected - 1) < 0.01);
  });

  it(
    'end the attempt and name a rank if their link is cut, and resume once it is back',
    inNamespaces(async () => {
      // Only NCCL uses this interface, as with a separate fabric. CPUs have only one network.
      const address = 'address add 10.9.0.1/32 dev fabric';
      configure('ip link add fabric up type veth peer name other', 'ip link set other up', `ip ${address}`);
      const [cut, repair] = isDryRun
        ? ['tc qdisc add dev lo root pfifo limit 0', 'tc qdisc del dev lo root']
        : [`ip ${address.replace('add 1', 'del 1')}`, `ip ${address}`];
      const envByWorker = [0, 1].map((node) => ({ ...onNode(node), NCCL_SOCKET_IFNAME: '=fabric' }));
      const limits = { timeoutSeconds: 8, heartbeatTimeoutSeconds: 8 };
      const job = { ...images, ...inOneWorker(2), ...limits, worldSize: 4, envByWorker };
      const workers = rig.start({ ...job, steps: long.steps!, parameters: long.parameters! });
      await workers[0]!.waitForOutput(/wrote .*step-/);
      configure(cut);
      for (const { code, termination } of await Promise.all(workers.map(({ ended }) => ended))) {
        assert.match(failureClass(code!), /peerLost|allReduceTimeout|networkFailed/, outputs(workers));
        assert.match(termination?.message ?? '', /rank \d/);
      }
      configure(repair);
      const saved = Number(/step-(\d+)/.exec(rig.checkpoints().pop()!)![1]);
      const resumed = await complete(rig, { ...job, attempt: 2, steps: saved + 5 });
      assert.match(resumed.workers[0]!.output, new RegExp(`from step ${saved} `));
    }),
  );
});
