import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { LinkConstants } from '../types.ts';
import { candidates, chooseCollective } from './choose.ts';
import { allReduceSeconds } from './cost.ts';

const seconds = (max: number) => fc.double({ min: 1e-9, max, noNaN: true });
const constants: fc.Arbitrary<LinkConstants> = fc.record({
  alphaSeconds: seconds(0.01),
  betaSecondsPerByte: seconds(1e-7),
  gammaSecondsPerByte: seconds(1e-8),
  overheadSeconds: seconds(1e-3),
});
const worlds = fc
  .record({ hosts: fc.integer({ min: 1, max: 16 }), ranksPerHost: fc.integer({ min: 1, max: 8 }) })
  .map(({ hosts, ranksPerHost }) => ({ worldSize: hosts * ranksPerHost, ranksPerHost }))
  .filter(({ worldSize }) => worldSize > 1);
const four = { worldSize: 4, ranksPerHost: 1 };

describe('chooseCollective', () => {
  it('picks the fastest collective under the cost model', () => {
    fc.assert(
      fc.property(constants, worlds, fc.integer({ min: 4, max: 1 << 30 }), (c, ranks, bytes) => {
        const { collective } = chooseCollective(bytes, ranks, c, 'Auto');
        const least = Math.min(...candidates(ranks.worldSize).map((one) => allReduceSeconds(one, bytes, ranks, c)));
        assert.equal(allReduceSeconds(collective, bytes, ranks, c), least);
      }),
    );
  });

  it('picks one-shot, two-shot or recursive doubling by size and world size', () => {
    const c = { alphaSeconds: 2e-5, betaSecondsPerByte: 1e-9, gammaSecondsPerByte: 2e-10, overheadSeconds: 4e-6 };
    const taken = (bytes: number, worldSize: number) =>
      chooseCollective(bytes, { worldSize, ranksPerHost: 1 }, c, 'Auto').collective;
    assert.deepEqual(
      [taken(256 << 10, 2), taken(16 << 20, 2), taken(1024, 4), taken(1 << 20, 4), taken(1024, 64)],
      ['one-shot', 'two-shot', 'one-shot', 'two-shot', 'recursive-doubling'],
    );
  });

  it('offers recursive doubling only for power-of-two world sizes, to preserve the reduction order', () => {
    const isCandidate = (worldSize: number) => candidates(worldSize).includes('recursive-doubling');
    assert.deepEqual([1, 2, 3, 4, 5, 6, 7, 8, 12, 64].filter(isCandidate), [4, 8, 64]);
  });

  it('honours an explicit algorithm and gives it as the reason', () => {
    const c = { alphaSeconds: 1, betaSecondsPerByte: 1, gammaSecondsPerByte: 1, overheadSeconds: 1 };
    assert.deepEqual(chooseCollective(4, four, c, 'TwoShot'), {
      collective: 'two-shot',
      reason: 'communication.algorithm is TwoShot',
    });
    assert.equal(chooseCollective(1 << 30, four, c, 'OneShot').collective, 'one-shot');
    assert.equal(
      chooseCollective(4096, { worldSize: 1, ranksPerHost: 1 }, c, 'Auto').reason,
      'a single rank needs no all-reduce',
    );
  });

  it('reports the cost of the alternatives', () => {
    const c = { alphaSeconds: 1e-4, betaSecondsPerByte: 1e-9, gammaSecondsPerByte: 0, overheadSeconds: 1e-5 };
    assert.deepEqual(chooseCollective(4096, four, c, 'Auto'), {
      collective: 'one-shot',
      reason: '4.00 KiB over 4 ranks: takes 172 µs; would take 248 µs by recursive-doubling, 326 µs by two-shot',
    });
  });
});
