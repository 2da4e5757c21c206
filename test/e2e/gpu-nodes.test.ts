import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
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
});

describe('3 × 2 ranks on emulated nodes @gpu', function () {
  shareOneGpu(this);
  this.timeout(400_000);

  it(
    'end the attempt and name the node whose link is cut, and resume once it is back',
    inNamespaces(async () => {
      // Each node has an interface that only the all-reduce uses, as with a separate fabric.
      const nodes = [0, 1, 2];
      const address = (node: number) => `10.9.0.${node + 1}/32 dev fabric${node}`;
      for (const node of nodes) {
        const [own, other] = [`fabric${node}`, `other${node}`];
        configure(`ip link add ${own} up type veth peer name ${other}`, `ip link set ${other} up`);
        configure(`ip address add ${address(node)}`);
      }
      const envOf = (node: number) => ({
        ...onNode(node),
        NCCL_SOCKET_IFNAME: `=fabric${node}`,
        // CPUs all-reduce at the pod's address, and rank 0's is also that of the control plane.
        ...(isDryRun && node > 0 && { HAYATE_POD_IP: `10.9.0.${node + 1}` }),
      });
      // NCCL also has to connect within timeoutSeconds.
      const limits = { timeoutSeconds: 20, startupSeconds: 150 };
      const job = () => ({ ...images, ...inOneWorker(2), ...limits, worldSize: 6, envByWorker: nodes.map(envOf) });
      const workers = rig.start({ ...job(), steps: long.steps!, parameters: long.parameters! });
      await workers[0]!.waitForOutput(/wrote .*step-/);
      configure(`ip address del ${address(1)}`);
      const cutMs = performance.now();
      const ends = await Promise.all(workers.map(({ ended }) => ended));
      const seconds = Math.max(...ends.map(({ atMs }) => atMs - cutMs)) / 1000;
      // inNamespaces passes on only stderr.
      console.error(`      after ${seconds.toFixed(1)} s: ${ends[1]!.termination?.message}`);
      assert.deepEqual(
        ends.map(({ code, termination }) => [code, termination?.reason, termination?.blamedRank]),
        [
          [10, 'PeerLost', 2],
          [23, 'LinkDown', 2],
          [10, 'PeerLost', 2],
        ],
        outputs(workers),
      );
      for (const { termination } of ends)
        assert.match(termination!.message, /the node of rank 2 is cut off: rank 0 cannot reach rank 2 at 10.9.0.2/);
      configure(`ip address add ${address(1)}`);
      await restartMps();
      const saved = Number(/step-(\d+)/.exec(rig.checkpoints().pop()!)![1]);
      const resumed = await complete(rig, { ...job(), attempt: 2, steps: saved + 5 });
      assert.match(resumed.workers[0]!.output, new RegExp(`from step ${saved} `));
    }),
  );
});
