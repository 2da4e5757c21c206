import assert from 'node:assert/strict';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { env, execPath } from 'node:process';
import { treeSum } from '../../../../test/bench/allreduce/reference.ts';
import { candidates } from '../../../communication/schedule/choose.ts';
import type { AllReducePlan } from '../../../communication/types.ts';
import { engineRank, type Failed, planOf, Rank } from '../../testing/emulated-gpu/all-reduce-ranks.ts';
import { writeKernels } from '../../testing/emulated-gpu/kernel-sources.ts';
import { compileProgram, type Program } from '../../testing/emulated-gpu/program.ts';
import { skipTest } from '../../testing/skip.ts';

const small = [0, 1, 15, 16, 17, 1000, 65_537];
const sizes = [...small, 1_000_003];
const worlds = [1, 2, 3, 4, 5, 6, 7, 8].flatMap((worldSize) =>
  [...new Set([1, 2, 3, 4, worldSize])]
    .filter((perHost) => worldSize % perHost === 0)
    .map((perHost) => [worldSize, perHost] as const),
);

describe('GPU all-reduce @native', () => {
  let program: Program | undefined;
  let directory: string;
  let ranks: Rank[];

  const isReal = env['HAYATE_TEST_DEVICE'] === 'gpu';

  before(async function () {
    this.timeout(180_000);
    if (isReal) return;
    const own = ['all_reduce', 'open_windows', 'plan', 'shared_counters', 'thread', 'watch', 'windows'].map(
      (name) => `gpu/all_reduce/${name}`,
    );
    const memory = ['best_fit', 'memory', 'range'].map((name) => `gpu/memory/${name}`);
    const files = [...own, ...memory, 'gpu/kernels/kernels', 'gpu/streams'];
    program = await compileProgram(
      'gpu-all-reduce',
      files,
      ['-w', '-ffp-contract=off', '-pthread'],
      async (buildDirectory) => {
        await writeKernels(buildDirectory);
      },
    );
  });
  after(async () => program?.remove());

  beforeEach(async () => {
    directory = await mkdtemp(path.join(tmpdir(), 'hayate-all-reduce-'));
    ranks = [];
  });
  afterEach(async () => {
    for (const rank of ranks) rank.kill();
    await Promise.all(ranks.map((rank) => rank.end()));
    await rm(directory, { recursive: true, force: true });
  });

  const command = (): string[] => (isReal ? [execPath, engineRank] : [program?.file ?? '']);

  const all = (answer: string | number) => ranks.map(() => answer);
  const connect = async (worldSize: number, timeoutMs = 60_000): Promise<void> => {
    ranks = Array.from({ length: worldSize }, (_, rank) => new Rank(rank, command(), directory));
    await Promise.all(ranks.map((rank) => rank.ask('hello')));
    const uniqueId = await ranks[0]?.ask('unique-id');
    const responses = ranks.map((rank) => rank.ask('connect', uniqueId as string, rank.rank, worldSize, timeoutMs));
    assert.deepEqual(await Promise.all(responses), all('done'));
  };

  /** All-reduces each bucket once, with gradients generated from `seed`, and checks the results. */
  const expectReduced = async (plan: AllReducePlan, seed: number): Promise<void> => {
    const elements = plan.buckets.reduce((sum, bucket) => sum + bucket.elements, 0);
    const localGradients = ranks.map(({ rank }) => localGradientOf(rank + 100 * seed, elements));
    const expected = treeSum(localGradients);
    const results = await Promise.all(ranks.map((rank, at) => rank.sum(plan, localGradients[at] as Float32Array)));
    for (const sum of results) {
      if (!(sum instanceof Float32Array)) assert.fail(JSON.stringify(sum));
      assert.equal(Buffer.compare(Buffer.from(sum.buffer), Buffer.from(expected.buffer)), 0, `in step ${seed}`);
    }
  };
  for (const [worldSize, ranksPerHost] of worlds) {
    it(`reduces in tree order with ${worldSize} ranks, ${ranksPerHost} per host`, async function () {
      this.timeout(120_000);
      await connect(worldSize);
      const plan = planOf([worldSize, ranksPerHost], ranksPerHost === 1 ? sizes : small, candidates(worldSize));
      assert.deepEqual(await Promise.all(ranks.map((rank) => rank.prepare(plan))), all('done'));
      for (const step of [1, 2]) await expectReduced(plan, step);
      if (ranksPerHost === worldSize && worldSize > 1) {
        for (const step of [3, 4]) await expectReduced(plan, step);
        assert.deepEqual(await Promise.all(ranks.map((rank) => rank.ask('windows'))), all('open'));
      }
      assert.deepEqual(await Promise.all(ranks.map((rank) => rank.ask('close'))), all('done'));
      assert.deepEqual(await Promise.all(ranks.map((rank) => rank.end())), all(0));
    });
  }

  /** Runs an all-reduce that the last rank never joins. */
  const failing = async (
    worldSize: number,
    { timeoutMs = 60_000, cancelledAfterMs = 0, hasWindows = false },
    during: () => void,
  ): Promise<{ failures: Failed[]; seconds: number }> => {
    await connect(worldSize, timeoutMs);
    const plan = planOf([worldSize, hasWindows ? worldSize : 1], sizes, candidates(worldSize));
    await Promise.all(ranks.map((rank) => rank.prepare(plan)));
    if (hasWindows) for (const step of [1, 2, 3]) await expectReduced(plan, step);
    if (cancelledAfterMs > 0) await Promise.all(ranks.map((rank) => rank.ask('cancel', cancelledAfterMs)));
    const elements = plan.buckets.reduce((sum, bucket) => sum + bucket.elements, 0);
    const results = ranks.slice(0, -1).map((rank) => rank.sum(plan, localGradientOf(rank.rank, elements)));
    await new Promise((resolve) => setTimeout(resolve, 300));
    during();
    const since = performance.now();
    const failures = (await Promise.all(results)) as Failed[];
    return { failures, seconds: (performance.now() - since) / 1000 };
  };

  for (const hasWindows of [false, true]) {
    const transport = hasWindows ? 'peer-to-peer windows' : 'send/recv';
    it(`fails on all peers within two seconds if a rank is killed: ${transport}`, async () => {
      // NCCL does not detect a dead peer on the same host. The group's heartbeats do, and cancel the all-reduce.
      const termination = { timeoutMs: 10_000, cancelledAfterMs: isReal || hasWindows ? 1000 : 0, hasWindows };
      const { failures, seconds } = await failing(3, termination, () => ranks[2]?.kill());
      assert.deepEqual(
        failures.map(({ code }) => code),
        ['peerLost', 'peerLost'],
      );
      assert.ok(seconds < 2, `${seconds} s`);
    });
  }

  it('fails when cancelled', async () => {
    const { failures } = await failing(2, { cancelledAfterMs: 1000 }, () => {});
    assert.deepEqual(
      failures.map(({ code }) => code),
      ['peerLost'],
    );
  });

  it('fails if a rank times out', async () => {
    const { failures } = await failing(2, { timeoutMs: 2000 }, () => {});
    assert.deepEqual(
      failures.map(({ code }) => code),
      ['allReduceTimeout'],
    );
  });

  it('fails if a rank never connects', async () => {
    const rank = new Rank(0, command(), directory);
    ranks = [rank];
    const uniqueId = await rank.ask('unique-id');
    const { code, message } = (await rank.ask('connect', uniqueId as string, 0, 2, 500)) as Failed;
    assert.equal(code, 'allReduceTimeout');
    assert.match(message, isReal ? /^the ranks did not connect .* within 0.5 s; let workers reach/ : /did not connect/);
  });

  it('fails on all ranks if one aborts, and never returns a partial result', async () => {
    await connect(3);
    const plan = planOf([3, 3], [1000, 65_537], ['two-shot']);
    await Promise.all(ranks.map((rank) => rank.prepare(plan)));
    for (const step of [1, 2, 3]) await expectReduced(plan, step);
    const [first, late, leaving] = ranks as [Rank, Rank, Rank];
    await leaving.ask('cancel', 500);
    const sum = (rank: Rank) => rank.sum(plan, localGradientOf(rank.rank, 66_537));
    const waiting = sum(first);
    const responses = [await sum(leaving), await sum(late), await waiting];
    assert.deepEqual(
      responses.map((answer) => (answer as Failed).code),
      ['peerLost', 'peerLost', 'peerLost'],
    );
  });

  it('fails if the receive buffers do not fit in GPU memory @gpu', async function () {
    if (!isReal) skipTest(this, 'HAYATE_TEST_DEVICE is not gpu'); // the emulated GPU uses host memory
    await connect(2);
    const responses = await Promise.all(ranks.map((rank) => rank.prepare(planOf([2, 1], [2 ** 40], ['two-shot']))));
    assert.deepEqual(
      responses.map((answer) => (answer as Failed).code),
      ['outOfMemory', 'outOfMemory'],
    );
  });
});

const scales = [1e-9, 1e-7, 1e-10, 1e-8, 1e-6];

/** The magnitudes vary widely, so a different reduction order changes the result. */
function localGradientOf(seed: number, elements: number): Float32Array {
  let state = seed * 2_654_435_761 + 1;
  return Float32Array.from({ length: elements }, (_, at) => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) | 0;
    return state * (scales[at % scales.length] as number);
  });
}
