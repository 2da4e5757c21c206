import assert from 'node:assert/strict';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { Stopwatch } from '../../../../test/e2e/stopwatch.ts';
import type { AllReducePlan, Bucket } from '../../../communication/types.ts';
import { roundToHalves, widenBfloat16 } from '../../host-kernels.ts';
import { type EmulatorSettings, emulatedGpu, emulatorVariables } from '../testing/emulated-gpu/emulator.ts';
import { layOutBuffers } from './all-reduce.ts';
import { type Mps, startMps } from './mps.ts';
import { sharedGpuEnvironment } from './shared-gpu.ts';
import { Rank as RankProcess } from './testing/rank.ts';
import type { Commands } from './testing/rank-main.ts';

type Rank = RankProcess<Commands>;
const main = new URL('./testing/rank-main.ts', import.meta.url);

const isReal = process.env['HAYATE_TEST_DEVICE'] === 'gpu';

const sizes = [1024, 20_001, 0, 1, 15, 16, 30_000, 14];

/** A bucket of 20,000 float32 values takes two seconds, so the next bucket is ready before it ends. */
const allReduceTimes = [
  { bytes: 0, seconds: 0.01 },
  { bytes: 80_000, seconds: 2 },
];
const constants = {
  alphaSeconds: 0,
  betaSecondsPerByte: 0,
  gammaSecondsPerByte: 0,
  overheadSeconds: 0,
  allReduceTimes,
};
/** The first steps launch whole buckets, and the last one follows the planned order. */
const stepsUntilPlanned = 7;

function planOf(worldSize: number, bucketSizes = sizes, more: Partial<Bucket> = {}): AllReducePlan {
  const parts = [{ variable: 0, first: 0, offset: 0, length: 0 }];
  const buckets = [...bucketSizes.map((elements) => ({ elements, parts, ...more })), { elements: 3, parts: [] }].map(
    (bucket, id) => ({ ...bucket, id, layer: id, collective: 'nccl' as const, reason: '' }),
  );
  return { worldSize, ranksPerHost: 1, order: 'Priority', awaitsAll: 'phase' in more, chunkBytes: 0, buckets };
}

const totalElements = ({ buckets }: AllReducePlan) => buckets.slice(0, -1).reduce((sum, one) => sum + one.elements, 0);

/** Integers up to 16, whose sums are exact in any order, also in bfloat16. */
function gradientOf(plan: AllReducePlan, seed: number): Float32Array {
  let state = seed * 2_654_435_761 + 1;
  return new Float32Array(totalElements(plan)).map(() => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) | 0;
    return state >> 27;
  });
}

const sumOf = (all: readonly Float32Array[]) => all.reduce((sum, one) => sum.map((value, at) => value + one[at]!));
const floatsOf = (bytes: Uint8Array) => new Float32Array(Uint8Array.from(bytes).buffer);
const bytesOf = ({ buffer }: ArrayBufferView) => new Uint8Array(buffer);

describe('layOutBuffers', () => {
  it('gives the buffers of a region one aligned offset, and room for the largest', () => {
    const buffers = [
      { type: 'bf16', shape: [3000], region: 0 },
      { type: 'f32', shape: [1] },
      { type: 'f32', shape: [2500], region: 0 },
      { type: 'f32', shape: [1] },
    ] as const;
    assert.deepEqual(layOutBuffers(buffers), { bytes: 5 * 4096, offsets: [0, 3 * 4096, 0, 4 * 4096] });
  });
});

describe(`NCCL all-reduce ${isReal ? 'on a shared GPU @gpu' : 'on the emulated GPU @native'}`, function () {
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
    const device = isReal ? sharedGpuEnvironment(4, { memoryMiB: 4096 }) : await emulatedGpu(directory);
    env = { ...process.env, ...device, ...mps?.environment };
  });
  afterEach(async function () {
    if (this.currentTest?.state === 'failed') await Promise.all(pool.splice(0).map((rank) => rank.kill()));
    await Promise.all(pool.map((rank) => rank.call('close')));
    await emulate({ concurrent: 0, delayMs: 0 });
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

  /** Has no effect on a real GPU. */
  const emulate = (settings: EmulatorSettings) =>
    Promise.all(pool.map((rank) => rank.call('setEnvironment', emulatorVariables(settings))));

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
    await onAll((rank) => rank.call('prepare', { plan, constants }));
    return plan;
  }

  async function expectReduced(plan: AllReducePlan, step = 1): Promise<void> {
    const { worldSize, buckets } = plan;
    const isBfloat16 = buckets[0]?.elementBytes === 2;
    const encode = (values: Float32Array) => bytesOf(isBfloat16 ? roundToHalves(values, 'bfloat16') : values);
    const local = ranks.map((_, at) => gradientOf(plan, at + 100 * step));
    const expected = encode(sumOf(local));
    for (const { sums, counts } of await onAll((rank, at) => rank.call('step', encode(local[at]!)))) {
      assert.equal(Buffer.compare(sums, expected), 0, JSON.stringify({ isBfloat16, step }));
      assert.deepEqual(counts, [worldSize, (worldSize * (worldSize - 1)) / 2, 1001 * worldSize]);
    }
  }

  const expectFailure = (rank: Rank, plan: AllReducePlan, code: string) =>
    assert.rejects(rank.call('step', bytesOf(gradientOf(plan, 0))), { code });

  it('works on a single rank without connecting', async () => {
    await start(1);
    await expectReduced(await prepare(planOf(1)));
  });

  for (const worldSize of [2, 3, 4]) {
    it(`sums float32, bfloat16 and host buckets of ${worldSize} ranks, before and after planning the order`, async () => {
      await connect(worldSize);
      for (const elementBytes of [4, 2]) {
        const plan = await prepare(planOf(worldSize, sizes, { elementBytes }));
        for (let step = 1; step <= stepsUntilPlanned; step++) await expectReduced(plan, step);
      }
    });
  }

  it('gives all ranks the same bits in every launch order if the chunks are fixed', async () => {
    await connect(3);
    const plan = await prepare({ ...planOf(3), fixedChunkBytes: 16_384 });
    const results = new Set<string>();
    for (let step = 1; step <= stepsUntilPlanned; step++) {
      const local = (rank: number) => gradientOf(plan, rank).map((value) => value / (3 + 4 * rank));
      for (const { sums } of await onAll((rank, at) => rank.call('step', bytesOf(local(at)))))
        results.add(Buffer.from(sums).toString('hex'));
    }
    assert.equal(results.size, 1);
  });

  it('reduce-scatters to rank r the r-th shard, and all-gathers it from there', async () => {
    await connect(3);
    const shardOf = (values: Float32Array, rank: number) => [...values.subarray(16 * rank, 16 * rank + 16)];
    const local = ranks.map((_, at) => gradientOf(planOf(3, [48]), at));
    const run = async (phase: Bucket['phase']) => {
      await prepare(planOf(3, [48], { phase }));
      return onAll(async (rank, at) => floatsOf((await rank.call('step', bytesOf(local[at]!))).sums));
    };
    assert.deepEqual((await run('reduce-scatter')).flatMap(shardOf), [...sumOf(local)]);
    for (const gathered of await run('all-gather')) assert.deepEqual([...gathered], local.flatMap(shardOf));
  });

  it('exchanges rows of any bits in an all-to-all', async () => {
    await connect(3);
    await prepare(planOf(3, [6 * 16], { phase: 'all-to-all' }));
    // As float32, these words are signalling NaNs.
    const rowOf = (rank: number, row: number) =>
      Array.from({ length: 16 }, (_, at) => 0x7f80_0001 + 256 * rank + 16 * row + at);
    const rowsOf = (rank: number) => Array.from({ length: 6 }, (_, row) => rowOf(rank, row));
    const results = await onAll((rank, at) => rank.call('step', bytesOf(Uint32Array.from(rowsOf(at).flat()))));
    for (const [rank, { sums }] of results.entries()) {
      const received = [0, 1, 2].map((sender) => rowOf(sender, sender === rank ? 3 + rank : rank));
      assert.deepEqual(
        [...new Uint32Array(Uint8Array.from(sums).buffer)],
        [...rowsOf(rank).slice(0, 3), ...received].flat(),
      );
    }
  });

  async function connectTwoPods(timeoutMs = 30_000): Promise<void> {
    await start(4);
    const uniqueId = await ranks[0]!.call('uniqueId');
    await onAll((rank) => rank.call('connect', uniqueId, 4, timeoutMs, 2));
    await prepare(planOf(4, [32, 32]));
  }

  const groups = {
    withinPod: [
      [0, 1],
      [2, 3],
    ],
    betweenPods: [
      [0, 2],
      [1, 3],
    ],
  };
  for (const level of ['withinPod', 'betweenPods'] as const) {
    it(`reduce-scatters and all-gathers ${level}, and aborts all communicators @sanitized`, async () => {
      await connectTwoPods();
      const local = ranks.map((_, at) => gradientOf(planOf(4, [32]), at));
      const step = async (rank: Rank, at: number) => floatsOf((await rank.call('step', bytesOf(local[at]!))).sums);
      const run = async (phase: Bucket['phase']) => {
        await prepare(planOf(4, [32], { phase, level, shards: 2 }));
        return await onAll(step);
      };
      const [scattered, gathered] = [await run('reduce-scatter'), await run('all-gather')];
      for (const group of groups[level]) {
        const ownRows = (all: Float32Array[]) =>
          group.flatMap((rank, row) => [...all[rank]!.subarray(16 * row, 16 * row + 16)]);
        assert.deepEqual(ownRows(scattered), [...sumOf(group.map((rank) => local[rank]!))]);
        for (const rank of group) assert.deepEqual([...gathered[rank]!], ownRows(local));
      }
      await ranks[0]!.call('cancelAfter', 100);
      await assert.rejects(step(ranks[0]!, 0), { code: 'peerLost' });
    });

    it(`times out if a rank misses a collective ${level}`, async () => {
      await connectTwoPods(isReal ? 8000 : 3000);
      const launched = [Number(level === 'withinPod')];
      await assert.rejects(ranks[0]!.call('launchLevels', launched, launched), { code: 'allReduceTimeout' });
    });
  }

  it('completes a collective within a pod while one between pods waits for its peers', async () => {
    await connectTwoPods();
    // The first collective of a kind waits for its peers on the launching thread.
    await onAll((rank) => rank.call('launchLevels', [0, 1], [0, 1]));
    await emulate({ concurrent: 1 });
    await Promise.all(ranks.slice(0, 2).map((rank) => rank.call('launchLevels', [0, 1], [1])));
    await onAll((rank, at) =>
      at < 2 ? rank.call('launchLevels', [], [0]) : rank.call('launchLevels', [0, 1], [0, 1]),
    );
  });

  it('runs an all-to-all between pods before or after a collective within a pod, and times out without a peer', async () => {
    await connectTwoPods(isReal ? 8000 : 3000);
    await onAll((rank) => rank.call('launchLevels', [0, 1], [0, 1], 'all-to-all'));
    await onAll((rank) => rank.call('launchLevels', [1, 0], [0, 1], 'all-to-all'));
    await assert.rejects(ranks[0]!.call('launchLevels', [0], [0], 'all-to-all'), { code: 'allReduceTimeout' });
  });

  for (const betweenPods of isReal ? [] : (['all-gather', 'all-to-all'] as const)) {
    it(`hangs if the ranks launch the two levels in different orders, and not in the same order: ${betweenPods}`, async () => {
      await connectTwoPods(3000);
      // Start the clock before the collectives that complete. A communicator counts its timeout from the last time that
      // it saw a collective complete or had none pending, which can precede the launch of the collectives that hang.
      const startedMs = performance.now();
      await onAll((rank) => rank.call('launchLevels', [1, 0], [0, 1], betweenPods));
      const orders = [
        [0, 1],
        [1, 0],
        [1, 0],
        [0, 1],
      ];
      const outcomes = await onAll(async (rank, at) => {
        const outcome = await rank.call('launchLevels', orders[at]!, [0, 1], betweenPods).then(
          () => 'completed',
          (error: NodeJS.ErrnoException) => String(error.code),
        );
        assert.ok(performance.now() - startedMs >= 3000, `rank ${at} did not hang: ${outcome}`);
        return outcome;
      });
      // Only a timeout ends the deadlock. That rank's abort breaks the cycle, so the others may then complete.
      assert.ok(outcomes.includes('allReduceTimeout'), outcomes.join());
      for (const outcome of outcomes) assert.match(outcome, /^(allReduceTimeout|peerLost|completed)$/);
    });
  }

  it("broadcasts rank 0's memory @sanitized", async () => {
    await connect(3);
    const arraysOf = (rank: number) => [1, 0, 70_001].map((length) => new Uint8Array(length).map((_, at) => at + rank));
    for (const arrays of await onAll((rank, at) => rank.call('broadcast', arraysOf(at))))
      assert.deepEqual(arrays, arraysOf(0));
  });

  it('propagates non-finite bfloat16 gradients after a calibration on which the ranks agree', async () => {
    await connect(2);
    const [first, second] = await onAll((rank) => rank.call('calibrate', 2));
    assert.deepEqual(first, second);
    await prepare(planOf(2, [4], { elementBytes: 2 }));
    const local = [Float32Array.of(NaN, Infinity, Infinity, 3e38), Float32Array.of(1, -Infinity, 1, 3e38)];
    for (const { sums } of await onAll((rank, at) =>
      rank.call('step', bytesOf(roundToHalves(local[at]!, 'bfloat16'))),
    )) {
      const values = widenBfloat16(new Uint16Array(Uint8Array.from(sums).buffer));
      assert.deepEqual([...values], [NaN, NaN, Infinity, Infinity]);
    }
  });

  it('completes a host bucket while the compute stream is stalled', async () => {
    await connect(2);
    await prepare(planOf(2));
    for (const counts of await onAll((rank) => rank.call('countWhileStalled'))) assert.deepEqual(counts, [2, 1, 2002]);
  });

  it('may clear the timing marks of collectives that are not enqueued yet @sanitized', async () => {
    await connect(2);
    await prepare(planOf(2));
    await emulate({ delayMs: 20 });
    await onAll((rank) => rank.call('clearMarksInFlight', 32));
  });

  it('fails on all peers if a rank is killed', async () => {
    await connect(3);
    const plan = await prepare(planOf(3));
    await expectReduced(plan);
    ranks.pop();
    // NCCL does not detect a dead peer on the same host. The group's heartbeats do, and cancel the all-reduce.
    if (isReal) await onAll((rank) => rank.call('cancelAfter', 500));
    const failed = onAll((rank) => expectFailure(rank, plan, 'peerLost'));
    await Promise.all(pool.splice(2).map((rank) => rank.kill()));
    using stopwatch = new Stopwatch(ranks);
    await failed;
    assert.ok(stopwatch.elapsedMs() < 2000);
  });

  it('fails when cancelled', async () => {
    await connect(2);
    const plan = await prepare(planOf(2));
    await ranks[0]!.call('cancelAfter', 300);
    await expectFailure(ranks[0]!, plan, 'peerLost');
  });

  it('fails if a rank times out', async () => {
    await connect(2, isReal ? 4000 : 2000);
    await expectFailure(ranks[0]!, await prepare(planOf(2)), 'allReduceTimeout');
  });

  for (const code of ['peerLost', 'allReduceTimeout']) {
    it(`fails with ${code} while the driver waits for the collective in order to load a kernel`, async () => {
      await connect(2, code === 'peerLost' ? 300_000 : 4000);
      await expectReduced(await prepare(planOf(2)));
      if (code === 'peerLost') await ranks[0]!.call('cancelAfter', 1000);
      await assert.rejects(ranks[0]!.call('loadWhileStalled'), { code });
    });
  }

  it('fails if a rank never connects', async () => {
    const message = /^the ranks did not connect .* within 0.5 s; let workers reach/;
    await assert.rejects(connect(2, 500, 1), { code: 'allReduceTimeout', message });
  });

  it('fails a broadcast that is cancelled', async () => {
    await connect(2);
    await ranks[1]!.call('cancelAfter', 300);
    await assert.rejects(ranks[1]!.call('broadcast', [new Uint8Array(16)]), { code: 'peerLost' });
  });

  it('fails if the buffers do not fit in GPU memory', async () => {
    await connect(2);
    const schedule = { plan: planOf(2, [2 ** 36]), constants };
    await onAll((rank) => assert.rejects(rank.call('prepare', schedule), { code: 'outOfMemory' }));
  });

  if (!isReal) {
    it('does not time out while a queue that takes longer than the timeout makes progress', async () => {
      const onSlowLink = (node: number) => ({
        ...env,
        ...emulatorVariables({ bytesPerSecond: 1 }),
        NCCL_HOSTID: `node${node}`,
      });
      const slow = [0, 1].map((node) => new RankProcess<Commands>(main, node, onSlowLink(node)));
      try {
        const [uniqueId] = await Promise.all(slow.map((rank) => rank.call('uniqueId')));
        await Promise.all(slow.map((rank) => rank.call('connect', uniqueId!, 2, 3000)));
        await Promise.all(slow.map((rank) => rank.call('prepare', { plan: planOf(2), constants })));
        // Each takes 0.1 s.
        await Promise.all(slow.map((rank) => rank.call('queueUp', 50)));
      } finally {
        await Promise.all(slow.map((rank) => rank.kill()));
      }
    });

    it('explains an NCCL error during connection', async () => {
      const rank = new RankProcess<Commands>(main, 1, {
        ...env,
        ...emulatorVariables({ problem: '/dev/shm/nccl-x: No space left on device' }),
      });
      const connected = rank.call('connect', await rank.call('uniqueId'), 2, 30_000).finally(() => void rank.kill());
      await assert.rejects(connected, { code: 'engineMissing', message: /^rank 1 has too little shared memory/ });
    });
  }

  it('exits cleanly with a bucket in flight @sanitized', async () => {
    await connect(2);
    await prepare(planOf(2));
    await onAll((rank) => rank.call('countWhileStalled'));
    await endProcesses();
  });
});
