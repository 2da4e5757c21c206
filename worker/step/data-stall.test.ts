import assert from 'node:assert/strict';
import { DataStallDetector } from './data-stall.ts';

/** The warnings from 100 steps with the given data wait and compute times. */
function warnings(waitMs: (step: number) => number, computeMs: number): string[] {
  const data = new DataStallDetector();
  return Array.from({ length: 100 }, (_, step) => {
    const dataSeconds = waitMs(step) / 1000;
    return data.record({ seconds: dataSeconds + computeMs / 1000, dataSeconds, exposedSeconds: 0 }) ?? [];
  }).flat();
}

describe('DataStallDetector', () => {
  it('warns once with the fraction of time spent waiting', () => {
    const [first = '', ...others] = warnings(() => 30, 10);
    assert.match(first, /waits 75\.0 % of the time for the program's data/);
    assert.deepEqual(others, []);
  });

  it('ignores stalls during warmup', () => {
    assert.deepEqual(
      warnings((step) => (step < 10 ? 1000 : 1), 10),
      [],
    );
  });
});
