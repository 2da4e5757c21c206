import assert from 'node:assert/strict';
import { credentials } from '../../../test/security/credentials.ts';
import type { StateLayout } from '../../checkpoint/state-buffer.ts';
import type { InitializeRequest } from '../compute/initialize.ts';
import type { Context } from '../context.ts';
import type { Group } from '../group/group.ts';
import type { Retained } from '../group/retained.ts';
import type { PretrainedFiles } from '../state/initial-weights.ts';
import { EarlyLoad } from './early-load.ts';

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
  const loads = ranks.map((rank) => {
    const config = {
      rank,
      job: { attempt: 2 },
      training: { program: { builtin: 'causal-lm' } },
      checkpoint: { directory: '/c' },
    };
    const context = { config, environment: { podIp: host }, settings: { device } } as Context;
    const member = { allGather: (channel: string, value: string) => allGather(rank, channel, value) };
    const group = { member, credentials, host: async () => host, rank0: () => '' } as unknown as Group;
    const files = {
      fetchIfNewJob: async () => isNewJob,
      fetch: async () => [],
      canShareReading: () => true,
      areLocal: rank === 1,
    } as unknown as PretrainedFiles;
    const initialize = async ({ initialWeights }: InitializeRequest) => {
      reads.set(rank, initialWeights?.reader?.index);
      return { kind: 'initialized' } as const;
    };
    const retained = { buffer: rank === survivor ? { step: 3, tensors: [] } : undefined } as Retained;
    return new EarlyLoad(context, { compute: { initialize }, files, retained, joined: Promise.resolve(group), open });
  });
  loads[0]!.propose(layoutOf(0, shards));
  await Promise.all(
    loads.map((each, rank) =>
      rank === withOtherWeights ? each.take(layoutOf(rank, shards)) : each.start('test/llama'),
    ),
  );
  const haveLoaded = (count: number) =>
    Promise.all(loads.map(async (each, rank) => (await each.take(layoutOf(rank, count))) !== undefined));
  return {
    reads: ranks.filter((rank) => reads.has(rank)).map((rank) => reads.get(rank) ?? `all on ${rank}`),
    haveLoaded,
  };
}

describe('pretrained weights while rank 0 compiles', () => {
  it('are read by all ranks together if they are sharded, each into its own shard', async () => {
    const { reads, haveLoaded } = await load(2);
    assert.deepEqual(reads, ranks);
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
