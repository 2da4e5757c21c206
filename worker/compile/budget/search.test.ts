import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { defaultGpu } from '../../engine/gpu-models.ts';
import { machineOf } from '../machine.ts';
import { plainStrategy, type Strategy } from '../strategy.ts';
import { maxAdvisedRanks, smallestWorldSize } from './fewest-ranks.ts';
import { fitBudget } from './fit.ts';
import { usesLastResorts } from './last-resorts.ts';
import { StrategySearch } from './search.ts';
import { ShardingSearch } from './sharding-search.ts';
import type { SearchSpace } from './techniques.ts';

const plainSpace = Object.fromEntries(Object.entries(plainStrategy).map(([name, value]) => [name, [value]]));
const space: SearchSpace = {
  ...(plainSpace as unknown as SearchSpace),
  recomputation: [0, 1, 2, 3],
  forwardSegments: [4],
  lossChunks: [1, 2, 4],
  sharding: ['Full'],
  regathered: [0, 1],
};
const bytesOf = ({ recomputation, lossChunks, regathered }: Strategy) =>
  1000 - 160 * recomputation + 400 / lossChunks + (regathered ? 100 : 200);
const machine = machineOf({}, undefined, 'float32');
const estimateOf = (deviceBytes: number, computeSeconds: number, needsSharedStorage = false) => {
  const others = { residentBytes: 0, hostBytes: 0, exposedSeconds: 0, recomputedFraction: 0 };
  return { deviceBytes, computeSeconds, needsSharedStorage, ...others };
};
const secondsOf = ({ recomputation, lossChunks, regathered }: Strategy) =>
  100 + 10 * recomputation + lossChunks + 20 * regathered;
const newSearch = () =>
  new StrategySearch(space, async (strategy) => estimateOf(bytesOf(strategy), secondsOf(strategy)), machine);

describe('StrategySearch', () => {
  it('uses the cheapest savings first, and no more than the budget requires', async () => {
    const chosen = async (budgetBytes: number) => {
      const { recomputation, lossChunks, regathered } = (await newSearch().choose(budgetBytes)).strategy;
      return [recomputation, lossChunks, regathered];
    };
    assert.deepEqual(await chosen(1600), [0, 1, 0]);
    assert.deepEqual(await chosen(1400), [0, 2, 0]);
    assert.deepEqual(await chosen(1060), [1.5, 4, 0]);
    assert.deepEqual(await chosen(800), [2.5, 4, 1]);
    assert.deepEqual(await chosen(1), [3, 4, 1]);
  });
});

describe('ShardingSearch', () => {
  /** Full saves 700 bytes for 5 units of time, and each level of recomputation 160 bytes for 10. */
  const choose = async (budgetBytes: number, lacksStorage: boolean, fullTime = 5) => {
    const options = (['None', 'Full'] as const).map((sharding) => ({
      space: { ...space, sharding: [sharding], lossChunks: [1], regathered: [0] },
      stateBytes: 0,
    }));
    const estimate = async (strategy: Strategy) => {
      const seconds = 100 + 10 * strategy.recomputation;
      if (strategy.sharding === 'None') return estimateOf(bytesOf(strategy), seconds);
      return estimateOf(bytesOf(strategy) - 700, seconds + fullTime, true);
    };
    const costs = { estimate, secondsOnFastNetwork: () => assert.fail('a CPU needs no headroom') };
    const search = new ShardingSearch(options, costs, { ...machine, hasSharedStorage: !lacksStorage });
    return (await search.choose(budgetBytes)).strategy.sharding;
  };
  const budgets = [1600, 1560, 1200, 1000, 1];

  it('shards if that is the fastest way to meet the budget', async () => {
    const chosen = await Promise.all(budgets.map((budgetBytes) => choose(budgetBytes, false)));
    assert.deepEqual(chosen, ['None', 'None', 'Full', 'Full', 'Full']);
  });

  it('shards for speed only above a gain of 10 %, and not without the storage that it needs', async () => {
    const chosen = [
      await choose(Infinity, false, -9),
      await choose(Infinity, false, -10),
      await choose(Infinity, true, -50),
    ];
    assert.deepEqual(chosen, ['None', 'Full', 'None']);
  });

  it('names a sharding that lacks its storage only if nothing else fits', async () => {
    const chosen = await Promise.all(budgets.map((budgetBytes) => choose(budgetBytes, true)));
    assert.deepEqual(chosen, ['None', 'None', 'None', 'Full', 'Full']);
  });
});

describe('the last resorts', () => {
  const chunks = [1, 2, 4, 8];
  const lastResorts = { rowChunks: chunks, headGroups: chunks, queryBlocks: [1, 8], replay: [0, 0.25, 0.5, 0.75, 1] };
  const option = { space: { ...space, ...lastResorts, lossChunks: [1], regathered: [0] }, stateBytes: 0 };

  /** The MLP and the attention have equal peaks, so neither chunks nor groups help alone. Other plans need 1,700. */
  async function choose(budgetBytes: number, sampleTokens = 0) {
    const tried: Strategy[] = [];
    const estimate = async (strategy: Strategy) => {
      tried.push(strategy);
      const { recomputation, rowChunks, headGroups, queryBlocks, replay } = strategy;
      const keptBytes = 1100 - 100 * recomputation - 400 * replay;
      const bytes = keptBytes + 800 / Math.min(rowChunks, headGroups) + (queryBlocks > 1 ? 0 : 100);
      return estimateOf(bytes, 100 + 10 * recomputation + rowChunks + headGroups + 30 * replay + 10 * queryBlocks);
    };
    const costs = { estimate, secondsOnFastNetwork: () => assert.fail('a CPU needs no headroom') };
    const { strategy } = await new ShardingSearch([{ ...option, sampleTokens }], costs, {
      ...machine,
      deviceBytes: budgetBytes,
    }).choose(budgetBytes);
    const { recomputation, rowChunks, headGroups, queryBlocks, replay } = strategy;
    return { tried, chosen: [recomputation, rowChunks, headGroups, replay, queryBlocks] };
  }

  it('are not even estimated if another plan fits', async () => {
    assert.deepEqual((await choose(1700)).tried.filter(usesLastResorts), []);
  });

  it('refuse long samples after a few estimates, and change no plan that fits', async () => {
    const [quick, complete] = [await choose(300, 2 ** 17), await choose(300)];
    assert.deepEqual(quick.chosen, complete.chosen);
    assert.ok(4 * quick.tried.length <= complete.tried.length, `${quick.tried.length} of ${complete.tried.length}`);
    for (const budgetBytes of [500, 550, 800, 1000, 1600, 1700])
      assert.deepEqual((await choose(budgetBytes, 2 ** 17)).chosen, (await choose(budgetBytes)).chosen);
  });

  it('fit long samples whose lowest peak is not at the end of each technique', async () => {
    const tried: Strategy[] = [];
    const estimate = async (strategy: Strategy) => {
      tried.push(strategy);
      return estimateOf([2000, 1500, 1000, 1300][strategy.recomputation] ?? 1300, 100 + strategy.recomputation);
    };
    const costs = { estimate, secondsOnFastNetwork: () => assert.fail('a CPU needs no headroom') };
    const peakWithin = async (deviceBytes: number) => {
      const search = new ShardingSearch([{ ...option, sampleTokens: 2 ** 19 }], costs, { ...machine, deviceBytes });
      return (await search.choose(deviceBytes)).deviceBytes;
    };
    assert.equal(await peakWithin(800), 1300);
    assert.ok(tried.length < 10, `a hopeless job takes ${tried.length} estimates`);
    assert.equal(await peakWithin(1000), 1000);
  });

  it('are taken in the order of their cost, and only as far as the budget requires', async () => {
    assert.deepEqual((await choose(1600)).chosen, [0, 2, 2, 0, 1]);
    assert.deepEqual((await choose(1000)).chosen, [3, 8, 8, 0, 1]);
    assert.deepEqual((await choose(800)).chosen, [3, 8, 8, 0.5, 1]);
    assert.deepEqual((await choose(550)).chosen, [3, 8, 8, 1, 8]);
    assert.deepEqual((await choose(1)).chosen, [3, 8, 8, 1, 8]);
  });
});

describe('the shortcuts of ShardingSearch', () => {
  const splittable = { ...space, lossChunks: [1], regathered: [0], microBatches: [1, 2, 4, 8] };

  /** @returns also the numbers of micro-batches that were estimated, each of which would take a trace */
  function searchOf(stateBytes: number, activationsOf: (strategy: Strategy) => number, deviceBytes: number) {
    const traced = new Set<number>();
    const estimate = async (strategy: Strategy) => {
      traced.add(strategy.microBatches);
      return estimateOf(stateBytes + activationsOf(strategy), 100 + strategy.recomputation + strategy.microBatches);
    };
    const costs = { estimate, secondsOnFastNetwork: () => assert.fail('a CPU needs no headroom') };
    const options = [{ space: splittable, stateBytes }];
    return { search: new ShardingSearch(options, costs, { ...machine, deviceBytes }), traced };
  }

  it('say from one trace whether a job fits, also if the most recomputation is not the leanest', async () => {
    const activationsOf = ({ recomputation, microBatches }: Strategy) =>
      [4000, 2400, 800, 1000][recomputation]! / microBatches;
    const answers = [];
    for (const budgetBytes of [599, 600]) {
      const { search, traced } = searchOf(500, activationsOf, budgetBytes);
      answers.push([await search.fits(budgetBytes), ...traced]);
    }
    assert.deepEqual(answers, [
      [false, 8],
      [true, 8],
    ]);
  });

  it('never promise a fit that the search then misses, whatever the peaks are', async () => {
    const peaks = fc.array(fc.integer({ min: 1, max: 100 }), { minLength: 16, maxLength: 16 });
    const property = fc.asyncProperty(peaks, fc.integer({ min: 1, max: 100 }), async (bytes, budgetBytes) => {
      const activationsOf = (each: Strategy) => bytes[4 * each.recomputation + Math.log2(each.microBatches)]!;
      fc.pre(await searchOf(0, activationsOf, budgetBytes).search.fits(budgetBytes));
      const chosen = await searchOf(0, activationsOf, budgetBytes).search.choose(budgetBytes);
      assert.ok(chosen.deviceBytes <= budgetBytes);
    });
    await fc.assert(property);
  });

  it('refuse a job from one trace if its weights exceed the budget, and are most of its peak', async () => {
    const activationsOf = ({ microBatches }: Strategy) => 800 / microBatches;
    const tracesOf = async (stateBytes: number) => {
      const { search, traced } = searchOf(stateBytes, activationsOf, 50);
      assert.equal((await search.choose(50)).deviceBytes, stateBytes + 100);
      return traced.size;
    };
    assert.deepEqual([await tracesOf(900), await tracesOf(100)], [1, 4]);
  });
});

describe('ShardingSearch on a GPU', () => {
  interface Costs {
    /** Of the plan that leaves headroom, where the fastest one takes 100 s on any network. */
    seconds?: number;
    fastNetworkSeconds?: number;
    sharding?: Strategy['sharding'];
    hostBytes?: number;
  }

  /** The peak of the choice between plans of 950 and 850 bytes. */
  async function peakWithin(budgetBytes: number, fastest: Strategy['sharding'], smaller: Costs): Promise<number> {
    const { seconds = 100.5, fastNetworkSeconds = seconds, sharding = fastest, hostBytes = 0 } = smaller;
    const isSmaller = (strategy: Strategy) => strategy.sharding === sharding && strategy.lossChunks > 1;
    const estimate = async (strategy: Strategy) => ({
      ...(isSmaller(strategy) ? { ...estimateOf(850, seconds), hostBytes } : estimateOf(950, 100)),
      needsSharedStorage: strategy.sharding === 'Full',
    });
    const secondsOnFastNetwork = async (strategy: Strategy) => (isSmaller(strategy) ? fastNetworkSeconds : 100);
    const options = [...new Set([fastest, sharding])].map((kind) => ({
      space: { ...space, sharding: [kind], recomputation: [0], lossChunks: [1, 2], regathered: [0] },
      stateBytes: 0,
    }));
    const gpu = { ...machineOf({}, defaultGpu, 'bfloat16'), hostBytes: 10 };
    const search = new ShardingSearch(options, { estimate, secondsOnFastNetwork }, gpu);
    return (await search.choose(budgetBytes)).deviceBytes;
  }

  it('leaves a tenth of the budget free if that costs at most 2 %', async () => {
    assert.equal(await peakWithin(1000, 'None', { seconds: 101.9 }), 850);
    assert.equal(await peakWithin(1000, 'Optimizer', { sharding: 'Hybrid' }), 850);
    assert.equal(await peakWithin(1000, 'None', { seconds: 102.1 }), 950);
    assert.equal(await peakWithin(1060, 'None', {}), 950);
  });

  it('does not let a slow network hide the cost', async () => {
    assert.equal(await peakWithin(1000, 'Optimizer', { fastNetworkSeconds: 110 }), 950);
  });

  it('gives up neither snapshots, nor local weights, nor host memory for it', async () => {
    assert.equal(await peakWithin(1000, 'None', { sharding: 'Optimizer' }), 950);
    assert.equal(await peakWithin(1000, 'Hybrid', { sharding: 'Full' }), 950);
    assert.equal(await peakWithin(1000, 'None', { hostBytes: 11 }), 950);
  });
});

describe('the headroom of a pool', () => {
  interface Costs {
    /** What a level of recomputation adds to the 100 s of a step. It saves 100 of 800 bytes. */
    levelSeconds: number;
    fastNetworkLevelSeconds?: number;
  }

  /** Micro-batches and sharding would save more, and cost nothing. */
  async function choose(roomyBytes: number | undefined, costs: Costs, budgetBytes = 1000) {
    const { levelSeconds, fastNetworkLevelSeconds = levelSeconds } = costs;
    const estimate = async ({ recomputation, microBatches, sharding }: Strategy) => {
      const bytes = (800 - 100 * recomputation) / microBatches / (sharding === 'None' ? 1 : 2);
      return estimateOf(bytes, 100 + levelSeconds * recomputation);
    };
    const secondsOnFastNetwork = async ({ recomputation }: Strategy) => 100 + fastNetworkLevelSeconds * recomputation;
    const options = (['None', 'Optimizer'] as const).map((kind) => ({
      space: { ...space, sharding: [kind], microBatches: [1, 2], lossChunks: [1], regathered: [0] },
      stateBytes: 0,
    }));
    const gpu = { ...machineOf({}, defaultGpu, 'bfloat16'), roomyBytes };
    const search = new ShardingSearch(options, { estimate, secondsOnFastNetwork }, gpu);
    const { deviceBytes, strategy } = await search.choose(budgetBytes);
    assert.deepEqual([strategy.sharding, strategy.microBatches], ['None', 1]);
    return deviceBytes;
  }

  it('is left free, and no more than that, if that costs at most 1 %', async () => {
    assert.equal(await choose(650, { levelSeconds: 0.6 }), 650);
  });

  it('grows only as far as 1 % pays for, and the job is never refused for it', async () => {
    assert.equal(await choose(550, { levelSeconds: 0.6 }), 700);
    assert.equal(await choose(650, { levelSeconds: 2 }), 800);
    assert.equal(await choose(1, { levelSeconds: 0.1 }), 500);
  });

  it('costs at most a tenth on a fast network', async () => {
    assert.equal(await choose(600, { levelSeconds: 0, fastNetworkLevelSeconds: 6 }), 700);
  });

  it('changes neither a job that does not want it, nor the fastest plan', async () => {
    assert.equal(await choose(undefined, { levelSeconds: 0.1 }), 800);
    assert.equal(await choose(650, { levelSeconds: 0.1 }, Infinity), 800);
  });
});

describe('smallestWorldSize', () => {
  it('is the first size that fits, in whole pods', async () => {
    const bytes = fc.nat(100_000);
    const property = fc.asyncProperty(
      bytes,
      bytes,
      bytes,
      fc.constantFrom(1, 3, 8),
      async (fixed, state, budgetBytes, ranksPerPod) => {
        const peakAt = (size: number) => fixed + Math.ceil((10 * state) / size);
        const sizes = Array.from({ length: 4096 }, (_, at) => at + 1);
        const first = sizes.find(
          (size) => (size < ranksPerPod || size % ranksPerPod === 0) && peakAt(size) <= budgetBytes,
        );
        const limits = { ranksPerPod, budgetBytes, maxRanks: sizes.length };
        assert.equal(await smallestWorldSize(async (size) => peakAt(size), limits), first);
      },
    );
    await fc.assert(property, { numRuns: 30 });
  });
});

describe('maxAdvisedRanks', () => {
  it('needs no more than the 1,024 pods that the API accepts', () => {
    assert.equal(maxAdvisedRanks({ worldSize: 800, ranksPerPod: 1 }), 1024);
    assert.equal(maxAdvisedRanks({ worldSize: 800, ranksPerPod: 8 }), 1600);
  });
});

describe('fitBudget', () => {
  it('meets every feasible budget in at most four compilations, however wrong the estimates are', async () => {
    const errors = fc.func(fc.integer({ min: -200, max: 400 }));
    const property = fc.asyncProperty(errors, fc.nat(1500), async (errorOf, slackBytes) => {
      let compilations = 0;
      const compile = async (strategy: Strategy) => {
        compilations += 1;
        return { peakBytes: bytesOf(strategy) + errorOf(strategy) };
      };
      const budgetBytes = (await fitBudget(newSearch(), 0, compile)).peakBytes + slackBytes;
      compilations = 0;
      assert.ok((await fitBudget(newSearch(), budgetBytes, compile)).peakBytes <= budgetBytes);
      assert.ok(compilations <= 4);
    });
    await fc.assert(property);
  });
});
