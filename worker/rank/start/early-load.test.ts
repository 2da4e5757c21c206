import assert from 'node:assert/strict';
import { credentials } from '../../../test/security/credentials.ts';
import type { StateLayout } from '../../checkpoint/state-buffer.ts';
import { type Attempt, FirstFailure } from '../attempt.ts';
import type { InitializeRequest } from '../compute/initialize.ts';
import type { Group } from '../group/group.ts';
import type { PretrainedFiles } from '../state/initial-weights.ts';
import { loadEarly } from './early-load.ts';

const worldSize = 4;
const ranks = [...Array(worldSize).keys()];
const host = '127.0.0.1';

const layoutOf = (rank: number, count: number): StateLayout => ({
  tensors: [{ name: 'w', shape: [8], ...(count > 1 && { shard: { index: rank % count, count } }) }],
});

function openAllGather() {
  const rounds = new Map<string, { values: Map<number, string> } & PromiseWithResolvers<string[]>>();
  return (rank: number, channel: string, value: string) => {
    const round = rounds.get(channel) ?? { values: new Map<number, string>(), ...Promise.withResolvers<string[]>() };
    rounds.set(channel, round);
    if (round.values.set(rank, value).size === worldSize) {
      rounds.delete(channel);
      round.resolve(ranks.map((each) => round.values.get(each)!));
    }
    return round.promise;
  };
}

/** Runs all ranks while only rank 0 has a plan. `reads` has the share that each rank read of sharded weights. */
async function load(shards: number, { isNewJob = true, survivor = -1, withOtherWeights = -1, device = 'cpu' } = {}) {
  using open = new DisposableStack();
  const allGather = openAllGather();
  const reads = new Map<number, number | undefined>();
  const built = Promise.withResolvers<number>();
  const loads = ranks.map((rank) => {
    const config = {
      rank,
      job: { attempt: 2 },
      training: { program: { builtin: 'causal-lm' } },
      checkpoint: { directory: '/c' },
    };
    const member = { allGather: (channel: string, value: string) => allGather(rank, channel, value) };
    const group = { member, credentials, host: async () => host, rank0: () => '' } as unknown as Group;
    const files = {
      source: rank === withOtherWeights ? undefined : { name: 'test/llama' },
      fetchIfNewJob: async () => isNewJob,
      fetch: async () => [],
      canShareReading: () => true,
      areLocal: rank === 1,
    } as unknown as PretrainedFiles;
    const initialize = async ({ initialWeights }: InitializeRequest) => {
      reads.set(rank, initialWeights?.share?.reader.index);
      return { kind: 'initialized' } as const;
    };
    const attempt = {
      config,
      environment: { podIp: host },
      settings: { device },
      compute: { initialize, firstLayout: rank === 0 ? { layout: layoutOf(0, shards) } : new Promise(() => {}) },
      retained: { buffer: rank === survivor ? { step: 3, tensors: [] } : undefined },
      failure: new FirstFailure(),
      shardServices: open,
    } as unknown as Attempt;
    // A rank awaits its build only after it has loaded.
    const loaded = Promise.withResolvers<void>();
    const building = {
      // oxlint-disable-next-line unicorn/no-thenable -- it observes when it is awaited
      then: (resolve: (summary: object) => void) => {
        loaded.resolve();
        void built.promise.then((count) => resolve({ layout: layoutOf(rank, count) }));
      },
    } as Promise<never>;
    const loading = loadEarly(attempt, group, files, building);
    return { loading, isIdle: Promise.race([loading, loaded.promise]) };
  });
  await Promise.all(loads.map(({ isIdle }) => isIdle));
  const haveLoaded = (count: number) => {
    built.resolve(count);
    return Promise.all(loads.map(async ({ loading }) => (await loading) !== undefined));
  };
  return {
    reads: ranks.filter((rank) => reads.has(rank)).map((rank) => reads.get(rank) ?? `all on ${rank}`),
    haveLoaded,
  };
}

describe('pretrained weights while rank 0 compiles', () => {
  it('are read by the ranks of each copy together if they are sharded', async () => {
    const { reads, haveLoaded } = await load(2);
    assert.deepEqual(reads, [0, 1, 0, 1]);
    assert.deepEqual((await load(4)).reads, ranks);
    assert.deepEqual(await haveLoaded(2), [true, true, true, true]);
  });

  it('are discarded by all ranks if the plan that fits has another layout', async () => {
    assert.deepEqual(await (await load(2)).haveLoaded(4), [false, false, false, false]);
  });

  it('are read by rank 0 if they are replicated, and by the CPU ranks that have the files', async () => {
    assert.deepEqual((await load(1)).reads, ['all on 0', 'all on 1']);
    assert.deepEqual((await load(1, { device: 'gpu' })).reads, ['all on 0']);
  });

  it('are read by no rank if the job has a checkpoint or a survivor', async () => {
    for (const options of [{ isNewJob: false }, { survivor: 2 }]) assert.deepEqual((await load(2, options)).reads, []);
  });

  it('are not awaited if the program of one rank has other initial weights', async () => {
    for (const withOtherWeights of [0, 2]) assert.deepEqual((await load(2, { withOtherWeights })).reads, []);
  });
});
