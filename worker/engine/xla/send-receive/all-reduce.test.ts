import assert from 'node:assert/strict';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { treeSum } from '../../../../test/bench/allreduce/reference.ts';
import { Stopwatch } from '../../../../test/e2e/stopwatch.ts';
import { candidates } from '../../../communication/schedule/choose.ts';
import type { AllReducePlan } from '../../../communication/types.ts';
import { fromBfloat16, toBfloat16 } from '../bfloat16.ts';
import { type Mps, startMps } from '../nccl/mps.ts';
import { sharedGpuEnvironment } from '../nccl/shared-gpu.ts';
import { buildEmulator } from '../nccl/testing/emulated-gpu/build.ts';
import { Rank as RankProcess } from '../nccl/testing/rank.ts';
import type { Commands } from './testing/rank-main.ts';

type Rank = RankProcess<Commands>;
const main = new URL('./testing/rank-main.ts', import.meta.url);

const isReal = process.env['HAYATE_TEST_DEVICE'] === 'gpu';

/** The first buckets are aligned for vector loads, and the later ones are not. */
const sizes = [1024, 20_001, 0, 1, 15, 16, 17, 14];
/** More than one pass of the peer-access grid. */
const largeElements = 540_032;

function planOf(worldSize: number, ranksPerHost: number, elementBytes = 4, bucketSizes = sizes): AllReducePlan {
  const gradients = candidates(worldSize).flatMap((collective) =>
    bucketSizes.map((elements) => ({ collective, elements, elementBytes })),
  );
  const buckets = [...gradients, { collective: 'one-shot', elements: 3 } as const].map((bucket, id) => ({
    ...bucket,
    id,
    layer: id,
    parts: [],
    reason: '',
  }));
  return { worldSize, ranksPerHost, order: 'Priority', chunkBytes: 0, buckets };
}

const scales = [1e-9, 1e-7, 1e-10, 1e-8, 1e-6];

/** The magnitudes vary widely, so a different reduction order changes the result. */
function gradientOf({ buckets }: AllReducePlan, seed: number): Float32Array {
  let state = seed * 2_654_435_761 + 1;
  return new Float32Array(buckets.slice(0, -1).reduce((sum, { elements }) => sum + elements, 0)).map((_, at) => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) | 0;
    return state * (scales[(at + seed) % scales.length] as number);
  });
}

const bytesOf = ({ buffer }: ArrayBufferView) => new Uint8Array(buffer);

describe(`all-reduce by send and receive ${isReal ? 'on a shared GPU @gpu' : 'on the emulated GPU @native'}`, function () {
  this.timeout(isReal ? 45_000 : 120_000);
  let directory: string;
  let mps: Mps | undefined;
  let env: NodeJS.ProcessEnv;
  /** Emulated tests reuse processes, because loading the plugin takes longer than a test. */
  const pool: Rank[] = [];
  let ranks: Rank[] = [];

  before(async () => {
    directory = await mkdtemp(path.join(tmpdir(), 'hayate-all-reduce-'));
    mps = isReal ? await startMps(process.env) : undefined;
    const device = isReal ? sharedGpuEnvironment(4, { memoryMiB: 4096 }) : await buildEmulator(directory);
    env = { ...process.env, ...device, ...mps?.environment };
  });
  afterEach(async function () {
    if (this.currentTest?.state === 'failed') await Promise.all(pool.splice(0).map((rank) => rank.kill()));
    await Promise.all(pool.map((rank) => rank.call('close')));
    if (isReal) await endProcesses();
  });
  after(async () => {
    await Promise.all(pool.map((rank) => rank.kill()));
    await mps?.stop();
    await rm(directory, { recursive: true, force: true });
  });

  async function endProcesses(): Promise<void> {
    for (const status of await Promise.all(pool.splice(0).map((rank) => rank.end()))) assert.equal(status, 0);
  }

  const onAll = <T>(body: (rank: Rank, at: number) => Promise<T>) => Promise.all(ranks.map(body));

  async function start(count: number): Promise<void> {
    while (pool.length < count) pool.push(new RankProcess<Commands>(main, pool.length, env));
    ranks = pool.slice(0, count);
    for (const library of await onAll((rank) => rank.call('library'))) assert.match(library, /^NCCL 2\.\d+\.\d+$/);
  }

  async function connect(worldSize: number, timeoutMs = 30_000, present = worldSize): Promise<void> {
    await start(present);
    const uniqueId = await ranks[0]!.call('uniqueId');
    await onAll((rank) => rank.call('connect', uniqueId, worldSize, timeoutMs));
  }

  async function prepare(plan: AllReducePlan): Promise<AllReducePlan> {
    const expectsWindows = plan.ranksPerHost === plan.worldSize && plan.worldSize > 1 && plan.worldSize <= 8;
    for (const hasWindows of await onAll((rank) => rank.call('prepare', plan)))
      assert.equal(hasWindows, expectsWindows);
    return plan;
  }

  async function expectReduced(plan: AllReducePlan, step = 1): Promise<void> {
    const { worldSize, ranksPerHost, buckets } = plan;
    const isBfloat16 = buckets[0]?.elementBytes === 2;
    const encode = (values: Float32Array) => bytesOf(isBfloat16 ? toBfloat16(values) : values);
    const local = ranks.map((_, at) => gradientOf(plan, at + 100 * step));
    const expected = encode(treeSum(isBfloat16 ? local.map((values) => fromBfloat16(toBfloat16(values))) : local));
    for (const { sums, counts } of await onAll((rank, at) => rank.call('step', encode(local[at]!)))) {
      assert.equal(Buffer.compare(sums, expected), 0, JSON.stringify({ ranksPerHost, isBfloat16, step }));
      assert.deepEqual(counts, [worldSize, (worldSize * (worldSize - 1)) / 2, 1001 * worldSize]);
    }
  }

  const expectFailure = (rank: Rank, plan: AllReducePlan, code: string) =>
    assert.rejects(rank.call('step', bytesOf(gradientOf(plan, 0))), { code });

  it('works on a single rank without connecting', async () => {
    await start(1);
    await expectReduced(await prepare(planOf(1, 1)));
  });

  for (const worldSize of isReal ? [2, 3, 4] : [1, 2, 3, 4, 5, 6, 7, 8, 9]) {
    it(`reduces float32, bfloat16 and host buckets in tree order with ${worldSize} ranks`, async () => {
      await connect(worldSize);
      for (let ranksPerHost = 1; ranksPerHost <= worldSize; ranksPerHost++) {
        for (const elementBytes of worldSize % ranksPerHost === 0 ? [4, 2] : []) {
          const bucketSizes = worldSize === 2 && (isReal || ranksPerHost === 2) ? [largeElements, ...sizes] : sizes;
          const plan = await prepare(planOf(worldSize, ranksPerHost, elementBytes, bucketSizes));
          for (const step of worldSize <= 4 ? [1, 2] : [1]) await expectReduced(plan, step);
        }
      }
    });
  }

  it('propagates non-finite bfloat16 gradients after calibration', async () => {
    await connect(2);
    await onAll((rank) => rank.call('calibrate', 2));
    await prepare(planOf(2, 2, 2, [2]));
    const local = [Float32Array.of(NaN, Infinity, Infinity, 3e38), Float32Array.of(1, -Infinity, 1, 3e38)];
    for (const { sums } of await onAll((rank, at) => rank.call('step', bytesOf(toBfloat16(local[at]!))))) {
      const values = fromBfloat16(new Uint16Array(Uint8Array.from(sums).buffer));
      assert.deepEqual([...values], [NaN, NaN, Infinity, Infinity]);
    }
  });

  it('completes a host bucket while the compute stream is stalled', async () => {
    await connect(2);
    await prepare(planOf(2, 2));
    for (const counts of await onAll((rank) => rank.call('countWhileStalled'))) assert.deepEqual(counts, [2, 1, 2002]);
  });

  for (const hasWindows of [false, true]) {
    it(`fails on all peers if a rank is killed: ${hasWindows ? 'peer access' : 'send/recv'}`, async () => {
      await connect(3);
      const plan = await prepare(planOf(3, hasWindows ? 3 : 1));
      await expectReduced(plan);
      ranks.pop();
      // NCCL does not detect a dead peer on the same host. The group's heartbeats do, and cancel the all-reduce.
      if (isReal || hasWindows) await onAll((rank) => rank.call('cancelAfter', 500));
      const failed = onAll((rank) => expectFailure(rank, plan, 'peerLost'));
      await Promise.all(pool.splice(2).map((rank) => rank.kill()));
      using stopwatch = new Stopwatch(ranks);
      await failed;
      assert.ok(stopwatch.elapsedMs() < 2000);
    });
  }

  it('fails when cancelled', async () => {
    await connect(2);
    const plan = await prepare(planOf(2, 1));
    await ranks[0]!.call('cancelAfter', 300);
    await expectFailure(ranks[0]!, plan, 'peerLost');
  });

  it('fails if a rank times out', async () => {
    await connect(2, isReal ? 4000 : 2000);
    await expectFailure(ranks[0]!, await prepare(planOf(2, 1)), 'allReduceTimeout');
  });

  it('fails if a rank never connects', async () => {
    const message = /^the ranks did not connect .* within 0.5 s; let workers reach/;
    await assert.rejects(connect(2, 500, 1), { code: 'allReduceTimeout', message });
  });

  it('fails on all ranks if one aborts, and never returns a partial result', async () => {
    await connect(3);
    const plan = await prepare(planOf(3, 3));
    await expectReduced(plan);
    const [first, late, leaving] = ranks as [Rank, Rank, Rank];
    await leaving.call('cancelAfter', 500);
    const waiting = expectFailure(first, plan, 'peerLost');
    await expectFailure(leaving, plan, 'peerLost');
    await Promise.all([expectFailure(late, plan, 'peerLost'), waiting]);
  });

  it('fails if the buffers do not fit in GPU memory', async () => {
    await connect(2);
    for (const ranksPerHost of [1, 2]) {
      const plan = planOf(2, ranksPerHost, 4, [2 ** 36]);
      await onAll((rank) => assert.rejects(rank.call('prepare', plan), { code: 'outOfMemory' }));
    }
  });

  if (!isReal) {
    it('explains an NCCL error during connection', async () => {
      const rank = new RankProcess<Commands>(main, 1, {
        ...env,
        EMULATED_NCCL_PROBLEM_1: '/dev/shm/nccl-x: No space left on device',
      });
      const connected = rank.call('connect', await rank.call('uniqueId'), 2, 30_000).finally(() => void rank.kill());
      await assert.rejects(connected, { code: 'engineMissing', message: /^rank 1 has too little shared memory/ });
    });
  }

  it('exits cleanly with a bucket in flight', async () => {
    await connect(2);
    await prepare(planOf(2, 2));
    await onAll((rank) => rank.call('countWhileStalled'));
    await endProcesses();
  });
});
