import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { referenceSum } from '../../test/bench/allreduce/reference.ts';
import { type RankProcess, startRanks } from '../../test/bench/ranks.ts';
import { Stopwatch } from '../../test/e2e/stopwatch.ts';
import { mergeConstants } from './calibrate.ts';
import { planBuckets } from './schedule/buckets.ts';
import type { AlgorithmSetting } from './schedule/choose.ts';
import { planAllReduce } from './schedule/plan.ts';
import type { AllReducePlan } from './types.ts';

const steps = 6;
const sizes = [7, 150, 6, 3001, 40_003, 1, 512];
const constants = { alphaSeconds: 1e-4, betaSecondsPerByte: 4e-9, gammaSecondsPerByte: 1e-10, overheadSeconds: 2e-5 };

function planOf(
  worldSize: number,
  settings: { order: AllReducePlan['order']; algorithm: AlgorithmSetting; chunkBytes: number },
): AllReducePlan {
  const variables = sizes.map((elements, index) => ({ index, layer: index >> 1, elements }));
  return planAllReduce({
    buckets: planBuckets(variables, { bucketBytes: 4096 }),
    worldSize,
    constants,
    computeThreadBytes: 0,
    ...settings,
  });
}

/** sha256 of the expected results of all steps, in the order in which ranks read them. */
function referenceDigest(plan: AllReducePlan, ofSteps = steps): string {
  const digest = createHash('sha256');
  for (let step = 0; step < ofSteps; step++)
    for (const { id, elements } of plan.buckets) digest.update(referenceSum(plan.worldSize, step, id, elements));
  return digest.digest('hex');
}

describe('all-reduce across processes @integration', () => {
  let ranks: RankProcess[] = [];
  afterEach(async () => {
    await Promise.all(ranks.splice(0).map((rank) => rank.kill()));
  });

  for (const { worldSize, channels } of [
    { worldSize: 2, channels: 1 },
    { worldSize: 4, channels: 2 },
  ])
    it(`is exact on ${worldSize} ranks over ${channels} channel(s) in either order, and shuts down cleanly`, async () => {
      ranks = await startRanks({ worldSize, channels });
      for (const setting of [
        { order: 'Priority', algorithm: 'Auto', chunkBytes: 4096 },
        { order: 'FIFO', algorithm: 'TwoShot', chunkBytes: 65_536 },
      ] as const) {
        const plan = planOf(worldSize, setting);
        const summed = await Promise.all(ranks.map((rank) => rank.request({ kind: 'steps', plan, steps }, 'reduced')));
        for (const { digest } of summed) assert.equal(digest, referenceDigest(plan), JSON.stringify(setting));
      }
      const exits = ranks.map(({ child }) => once(child, 'exit'));
      await Promise.all(ranks.map((rank) => rank.request({ kind: 'close' }, 'closed')));
      assert.deepEqual(
        await Promise.all(exits),
        ranks.map(() => [0, null]),
      );
    });

  it('is exact if a higher-priority bucket preempts a multi-slice bucket', async () => {
    ranks = await startRanks({ worldSize: 3, channels: 1 });
    const buckets = [60_000, 2_200_000].map((elements, id) => ({ id, layer: id, elements, parts: [] }));
    const plan = planAllReduce({ buckets, worldSize: 3, constants, order: 'Priority', algorithm: 'TwoShot' });
    const summed = await Promise.all(ranks.map((rank) => rank.request({ kind: 'steps', plan, steps: 2 }, 'reduced')));
    for (const { digest } of summed) assert.equal(digest, referenceDigest(plan, 2));
  });

  it('is exact if the order changes while buckets are in flight, also with a rank that lags', async () => {
    ranks = await startRanks({ worldSize: 3, channels: 2 });
    const buckets = [60_000, 700_000, 40, 300_000].map((elements, id) => ({ id, layer: id, elements, parts: [] }));
    const plan = planAllReduce({ buckets, worldSize: 3, constants, order: 'Priority', algorithm: 'TwoShot' });
    const orders = ['Priority', 'FIFO', 'FIFO', 'Priority', 'Priority'] as const;
    const expected = referenceDigest(plan, 5);
    for (const laggard of [0, 2, undefined]) {
      const summed = await Promise.all(
        ranks.map((rank, at) =>
          rank.request({ kind: 'steps', plan, steps: 5, orders, isLagging: at === laggard }, 'reduced'),
        ),
      );
      for (const { digest } of summed) assert.equal(digest, expected);
    }
  });

  it('keeps sending while a rank has not yet computed a more urgent bucket', async () => {
    ranks = await startRanks({ worldSize: 3, channels: 1 });
    const buckets = [60_000, 2_200_000].map((elements, id) => ({ id, layer: id, elements, parts: [] }));
    const plan = planAllReduce({ buckets, worldSize: 3, constants, order: 'Priority', algorithm: 'TwoShot' });
    // If the ranks waited for the urgent bucket, the lagging rank would never submit it.
    const summed = await Promise.all(
      ranks.map((rank, at) => rank.request({ kind: 'steps', plan, steps: 2, isLagging: at === 1 }, 'reduced')),
    );
    for (const { digest } of summed) assert.equal(digest, referenceDigest(plan, 2));
  });

  it('agrees on no order if the update waits for all gradients, as with clipping', async () => {
    ranks = await startRanks({ worldSize: 2, channels: 1 });
    // A rank in FIFO order sends no proposals, so its peer could not finish if that peer expected them.
    const fifo = planOf(2, { order: 'FIFO', algorithm: 'TwoShot', chunkBytes: 4096 });
    const plans = [{ ...fifo, order: 'Priority', awaitsAll: true } as const, fifo];
    const summed = await Promise.all(
      ranks.map((rank, at) => rank.request({ kind: 'steps', plan: plans[at]!, steps }, 'reduced')),
    );
    for (const { digest } of summed) assert.equal(digest, referenceDigest(fifo));
  });

  it('measures constants on every rank', async () => {
    ranks = await startRanks({ worldSize: 3, channels: 1 });
    const answers = await Promise.all(ranks.map((rank) => rank.request({ kind: 'calibrate' }, 'constants')));
    for (const { constants: c } of answers) {
      assert.ok(c.alphaSeconds > 0 && c.alphaSeconds < 1 && c.overheadSeconds > 0 && c.overheadSeconds < 0.1);
      assert.ok(c.betaSecondsPerByte > 1e-12 && c.betaSecondsPerByte < 1e-5);
    }
    assert.ok(mergeConstants(answers.map((a) => a.constants)).gammaSecondsPerByte > 0);
  });

  it('reports a lost rank to all survivors within 2 s, including blocked ones', async () => {
    ranks = await startRanks({ worldSize: 4, channels: 1 });
    const plan = planOf(4, { order: 'Priority', algorithm: 'Auto', chunkBytes: 4096 });
    const waiting = [0, 1].map((rank) => ranks[rank]!);
    for (const rank of waiting) rank.send({ kind: 'steps', plan, steps });
    using stopwatch = new Stopwatch(ranks.map(({ child }) => child));
    ranks[3]!.child.kill('SIGKILL');
    const failures = await Promise.all([0, 1, 2].map((rank) => ranks[rank]!.receive('failed')));
    assert.ok(stopwatch.elapsedMs() < 2000);
    for (const { code, blamedRank, message } of failures) {
      assert.deepEqual([code, blamedRank], ['peerLost', 3]);
      assert.match(message, /^rank 3 is gone: /);
    }
  });

  it('names the rank that does not participate after the timeout', async () => {
    // Half of the timeout must exceed thread startup time on a busy machine, or a slow starter would be blamed instead.
    ranks = await startRanks({ worldSize: 4, channels: 1, timeoutMs: 6000 });
    const plan = planOf(4, { order: 'Priority', algorithm: 'TwoShot', chunkBytes: 4096 });
    for (const rank of [0, 1, 3]) ranks[rank]!.send({ kind: 'steps', plan, steps });
    const failures = await Promise.all([0, 1, 3].map((rank) => ranks[rank]!.receive('failed')));
    for (const { code, blamedRank } of failures) assert.deepEqual([code, blamedRank], ['allReduceTimeout', 2]);
  });
});
