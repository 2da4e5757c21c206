import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { planReplays } from './replays.ts';

/** Walks through the backward pass, and returns the most bytes of results that are in memory at once. */
function peakOf(resultBytes: readonly number[], groups: ReadonlyMap<number, readonly number[]>): number {
  const replayed = new Set([...groups.values()].flat());
  const live = new Set([...resultBytes.keys()].filter((segment) => !replayed.has(segment)));
  const liveBytes = () => [...live].reduce((sum, segment) => sum + resultBytes[segment]!, 0);
  let peak = liveBytes();
  for (let segment = resultBytes.length - 1; segment >= 0; segment--) {
    assert.ok(live.delete(segment), `the backward pass lacks the results of segment ${segment}`);
    for (const again of groups.get(segment) ?? []) {
      assert.ok(again === 0 || live.has(again - 1), `segment ${again} lacks its input`);
      live.add(again);
    }
    peak = Math.max(peak, liveBytes());
  }
  return peak;
}

describe('planReplays', () => {
  it('serves 44 equal segments with the results of 8', () => {
    const equal = Array(44).fill(1000);
    const groups = planReplays(equal, 1);
    assert.deepEqual(
      [...groups.values()].map(({ length }) => length),
      [8, 7, 6, 5, 4, 3, 2, 1],
    );
    assert.equal(peakOf(equal, groups), 8000);
  });

  it('replays only as many segments as the level needs', () => {
    const equal = Array(44).fill(1000);
    const groups = planReplays(equal, 0.25);
    assert.deepEqual([peakOf(equal, groups), [...groups.values()].flat().length], [35_000, 9]);
    assert.equal(planReplays(equal, 0).size, 0);
  });

  it('has the inputs of each replay and of each backward pass, and stays within its share of the memory', () => {
    const sizes = fc.array(fc.nat(1000), { maxLength: 40 });
    const property = fc.property(sizes, fc.nat(16), (resultBytes, sixteenths) => {
      const level = sixteenths / 16;
      const [total, least, peak] = [0, 1, level].map((each) => peakOf(resultBytes, planReplays(resultBytes, each)));
      assert.ok(peak! <= least! + (1 - level) * (total! - least!) + 1);
    });
    fc.assert(property, { seed: 1 });
  });
});
