import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import type { ToThread } from '../../test/bench/allreduce/allreduce-thread.ts';
import { referenceSum } from '../../test/bench/allreduce/reference.ts';
import type { FromRank } from '../../test/bench/rank-messages.ts';
import { credentials } from '../../test/security/credentials.ts';
import { type Channels, type ChannelsOptions, startChannels } from './channels.ts';
import { candidates } from './schedule/choose.ts';
import type { AllReducePlan } from './types.ts';

const steps = 2;
const worldSizes = [1, 2, 3, 4, 5, 6, 7, 8];
const sizes = [0, 1, 15, 17, 1000, 16_387, 65_536];
const largest = 1_000_003;
const chunks = [16_384, 65_536, 262_144];

const transports: readonly { way: string; options: Partial<ChannelsOptions>; ranksPerHost: number }[] = [
  { way: 'TCP within a machine @linux', options: { transport: 'TCP', hasLargeSockets: true }, ranksPerHost: 1 },
  { way: 'TCP between machines @linux', options: { transport: 'TCP', hasLargeSockets: false }, ranksPerHost: 2 },
  { way: 'gRPC', options: { transport: 'GRPC' }, ranksPerHost: 4 },
];

/**
 * Small buckets cover every combination of collective and size. The largest bucket uses one collective and chunk size
 * per plan, rotated across transports and world sizes.
 */
function planOf(worldSize: number, way: number): AllReducePlan {
  const possible = candidates(worldSize);
  const small = possible.flatMap((collective) => sizes.map((elements) => ({ collective, elements })));
  const large = { collective: possible[(worldSize + 4 - way) % possible.length]!, elements: largest };
  return {
    worldSize,
    ranksPerHost: transports[way]!.ranksPerHost,
    order: 'Priority',
    chunkBytes: chunks[(worldSize + way) % chunks.length]!,
    buckets: [...small, large].map((bucket, id) => ({ ...bucket, id, layer: id >> 1, parts: [], reason: '' })),
  };
}

/** Starts the ranks as threads of this process. */
async function start(worldSize: number, options: Partial<ChannelsOptions>): Promise<Channels[]> {
  const fence = { jobUid: 'contract', attempt: 1 };
  const common = {
    host: '127.0.0.1',
    port: 0,
    worldSize,
    fence,
    credentials,
    timeoutMs: 60_000,
    connectTimeoutMs: 60_000,
  };
  const ranks = await Promise.all(
    Array.from({ length: worldSize }, (_, rank) =>
      startChannels({ ...common, rank, channels: 1 + (worldSize % 2), ...options }),
    ),
  );
  const peers = ranks.map(({ endpoint }) => ({ host: '127.0.0.1', ...endpoint }));
  await Promise.all(ranks.map((channels) => channels.connect(peers)));
  return ranks;
}

/** sha256 of the expected results, in the order in which ranks read them. */
function referenceDigest({ worldSize, buckets }: AllReducePlan): string {
  const digest = createHash('sha256');
  for (let step = 0; step < steps; step++)
    for (const { id, elements } of buckets) digest.update(referenceSum(worldSize, step, id, elements));
  return digest.digest('hex');
}

describe('all-reduce contract: bitwise identical results @e2e', function () {
  this.timeout(300_000);

  for (const worldSize of worldSizes) {
    // Up to five ranks include powers of two and sizes that leave a remainder.
    const tag = worldSize > 5 ? ' @long' : '';
    let expected: string | undefined;

    for (const [at, { way, options }] of transports.entries())
      it(`on ${worldSize} rank(s) over ${way}, for every collective and 0 to 1M elements${tag}`, async () => {
        expected ??= referenceDigest(planOf(worldSize, 0));
        const plan = planOf(worldSize, at);
        const ranks = await start(worldSize, options);
        const threads = ranks.map(
          () => new Worker(new URL('../../test/bench/allreduce/allreduce-thread.ts', import.meta.url)),
        );
        const shared = await Promise.all(ranks.map((channels) => channels.open(plan)));
        const responses = threads.map(async (thread, rank) => {
          thread.postMessage({ command: { kind: 'steps', plan, steps }, shared: shared[rank]! } satisfies ToThread);
          return ((await once(thread, 'message')) as [FromRank])[0];
        });
        for (const response of await Promise.all(responses))
          assert.deepEqual(response, { kind: 'reduced', digest: expected });
        await Promise.all(ranks.map((channels) => channels.close()));
        await Promise.all(threads.map((thread) => thread.terminate()));
      });
  }

  it('calibrates inter-host and intra-host links', async () => {
    const ranks = await start(4, { ranksPerHost: 2 });
    for (const constants of await Promise.all(ranks.map((channels) => channels.calibrate())))
      assert.ok(constants.betaSecondsPerByte > 0 && constants.localBetaSecondsPerByte! > 0);
    await Promise.all(ranks.map((channels) => channels.close()));
  });
});
