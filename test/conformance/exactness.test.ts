import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { type Channels, startChannels } from '../../worker/communication/channels.ts';
import { type AllReduceInputs, planAllReduce } from '../../worker/communication/schedule/plan.ts';
import type { LinkConstants } from '../../worker/communication/types.ts';
import type { OptimizerOptions } from '../../worker/program/define.ts';
import { credentials } from '../security/credentials.ts';
import type { FromRank, ToRank } from './exactness-rank.ts';

const steps = 20;
const globalBatchSize = 32;
const worldSize = 4;

/** With these constants, Auto picks one-shot for the program's small buckets and two-shot for its large ones. */
const constants: LinkConstants = {
  alphaSeconds: 100e-6,
  betaSecondsPerByte: 5e-9,
  gammaSecondsPerByte: 1e-10,
  overheadSeconds: 10e-6,
};

interface Setting {
  algorithm: AllReduceInputs['algorithm'];
  bucketBytes: number;
  maxBytes?: number;
  order?: AllReduceInputs['order'];
  chunkBytes?: number;
  /** Delays in milliseconds before a rank's successive submits. The list repeats. */
  delaysMs?: (rank: number) => number[];
  /** Overrides the program's optimizer. */
  optimizer?: OptimizerOptions;
  microBatchSize?: number;
}

/** Ranks as threads of this process, with real channels between them. */
class Ranks {
  readonly #threads: readonly Worker[];
  readonly #channels: readonly Channels[];

  static async start(size: number): Promise<Ranks> {
    const host = '127.0.0.1';
    const channels = await Promise.all(
      Array.from({ length: size }, (_, rank) =>
        startChannels({
          host,
          port: 0,
          channels: 1,
          rank,
          worldSize: size,
          credentials,
          fence: { jobUid: 'exactness', attempt: 1 },
          timeoutMs: 60_000,
          connectTimeoutMs: 20_000,
        }),
      ),
    );
    const peers = channels.map(({ endpoint }) => ({ host, ...endpoint }));
    await Promise.all(channels.map((l) => l.connect(peers)));
    return new Ranks(channels);
  }

  private constructor(channels: readonly Channels[]) {
    this.#channels = channels;
    this.#threads = channels.map(() => new Worker(new URL('exactness-rank.ts', import.meta.url)));
  }

  /** Trains from step 0. Returns each rank's weights and the collectives that were used. */
  async train(setting: Setting) {
    const {
      algorithm,
      bucketBytes,
      maxBytes,
      order = 'Priority',
      chunkBytes,
      delaysMs = () => [0],
      optimizer,
      microBatchSize,
    } = setting;
    const size = this.#channels.length;
    const planned = await Promise.all(
      this.#threads.map((thread) => {
        const limits = { bucketBytes, maxBytes };
        return request(thread, {
          kind: 'plan',
          globalBatchSize,
          worldSize: size,
          ...limits,
          optimizer,
          microBatchSize,
        });
      }),
    );
    const buckets = planned[0]?.kind === 'planned' ? planned[0].buckets : [];
    const extra = chunkBytes === undefined ? {} : { chunkBytes };
    const plan = planAllReduce({
      buckets,
      worldSize: size,
      constants,
      order,
      algorithm,
      computeThreadBytes: 0,
      ...extra,
    });
    const allReduces = await Promise.all(this.#channels.map((l) => l.open(plan)));
    const trained = await Promise.all(
      this.#threads.map((thread, rank) =>
        request(thread, { kind: 'train', allReduce: allReduces[rank]!, steps, delaysMs: delaysMs(rank) }),
      ),
    );
    const weights = trained.map((t) => (t.kind === 'trained' ? t.tensors : []));
    return { weights, buckets: buckets.length, collectives: new Set(plan.buckets.map(({ collective }) => collective)) };
  }

  async close(): Promise<void> {
    await Promise.all(this.#channels.map((channels) => channels.close()));
    await Promise.all(this.#threads.map((thread) => thread.terminate()));
  }
}

async function request(thread: Worker, message: ToRank): Promise<FromRank> {
  thread.postMessage(message);
  const [response] = (await once(thread, 'message')) as [FromRank];
  return response;
}

type Weights = readonly { name: string; data: Float32Array }[];

function digest(weights: Weights): string {
  const hash = createHash('sha256');
  for (const { name, data } of weights) {
    hash.update(name).update(new Uint8Array(data.buffer, data.byteOffset, data.byteLength));
  }
  return hash.digest('hex');
}

describe('weights after 20 steps on 4 ranks', function () {
  this.timeout(120_000);
  let ranks: Ranks;
  let reference: string;
  let weights: Weights;

  before(async () => {
    ranks = await Ranks.start(worldSize);
    const first = await ranks.train({ algorithm: 'OneShot', bucketBytes: 16 << 10 });
    assert.deepEqual(first.collectives, new Set(['one-shot']));
    weights = first.weights[0]!;
    reference = digest(weights);
    assert.deepEqual(first.weights.map(digest), Array(worldSize).fill(reference));
  });
  after(async () => await ranks.close());

  const exact = async (setting: Setting) => {
    const trained = await ranks.train(setting);
    assert.deepEqual(trained.weights.map(digest), Array(worldSize).fill(reference));
    return trained;
  };

  it('are bitwise identical with two-shot all-reduce', async () => {
    const { collectives } = await exact({ algorithm: 'TwoShot', bucketBytes: 16 << 10 });
    assert.deepEqual(collectives, new Set(['two-shot']));
  });

  it('are bitwise identical if the collective is chosen per bucket', async () => {
    const { collectives } = await exact({ algorithm: 'Auto', bucketBytes: 1 });
    assert.deepEqual(collectives, new Set(['one-shot', 'two-shot']));
  });

  it('are bitwise identical with a single bucket and small chunks', async () => {
    const { buckets } = await exact({ algorithm: 'TwoShot', bucketBytes: 64 << 20, chunkBytes: 4096 });
    assert.equal(buckets, 1);
  });

  it('are bitwise identical with one bucket per tensor in FIFO order', async () => {
    const { buckets } = await exact({ algorithm: 'OneShot', bucketBytes: 1, order: 'FIFO' });
    assert.ok(buckets >= 6, `${buckets} buckets`);
  });

  it('are bitwise identical if large tensors are split across buckets', async () => {
    const delaysMs = (rank: number) => [0, 0, rank % 2, 0, 0];
    const { buckets } = await exact({ algorithm: 'Auto', bucketBytes: 16 << 10, maxBytes: 1024, delaysMs });
    assert.ok(buckets >= 30, `${buckets} buckets`);
  });

  it('are bitwise identical for any gradient arrival order', async () => {
    const delaysMs = (rank: number) => Array.from({ length: 7 + rank }, (_, n) => (n * 5 + rank * 3) % 8);
    await exact({ algorithm: 'Auto', bucketBytes: 1, delaysMs });
  });

  it('are bitwise identical across ranks with norm-based updates and micro-batches', async () => {
    const { weights: all, buckets } = await ranks.train({
      algorithm: 'Auto',
      bucketBytes: 16 << 10,
      maxBytes: 1024,
      delaysMs: (rank) => [rank % 3, 0],
      optimizer: { kind: 'adam', learningRate: 0.01, clip: { globalNorm: 0.5 } },
      microBatchSize: 3,
    });
    assert.ok(buckets >= 30, `${buckets} buckets`);
    assert.notEqual(digest(all[0]!), reference);
    assert.deepEqual(all.map(digest), Array(worldSize).fill(digest(all[0]!)));
  });

  it('match single-process training on the global batch, up to rounding', async () => {
    // Uses momentum because Adam normalizes by gradient magnitude. That turns the rounding error of a near-zero
    // gradient into a full step, which changes max-pool winners (error with Adam: 6e-7 after 5 steps, 1e-2 after 20).
    const setting: Setting = {
      algorithm: 'Auto',
      bucketBytes: 16 << 10,
      optimizer: {
        kind: 'momentum',
        learningRate: { peak: 0.05, decay: 'linear' },
        momentum: 0.9,
        clip: { globalNorm: 1 },
        weightDecay: 0.001,
      },
      microBatchSize: 4,
    };
    const [shared] = (await ranks.train(setting)).weights;
    const single = await Ranks.start(1);
    const [expected] = (await single.train(setting)).weights;
    await single.close();
    // A different float32 summation order changes the last bit of an update.
    const tolerance = 1e-6;
    for (const [i, { name, data }] of expected!.entries()) {
      const ours = shared![i]!.data;
      const worst = data.reduce((max, value, k) => Math.max(max, Math.abs(value - ours[k]!)), 0);
      assert.ok(worst <= tolerance, `${name} differs by ${worst}`);
    }
    assert.ok(weights.some(({ data }) => data.some((value) => value !== 0)));
  });
});
