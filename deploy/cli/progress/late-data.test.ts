import assert from 'node:assert/strict';
import { reportLines } from './report.ts';

describe('the report of a job', () => {
  /** Ranks that have trained 10 steps in 4 s, of which they waited for data as long as given, in seconds. */
  const text = (...dataSeconds: readonly number[]) => {
    const ranks = dataSeconds.map((waited, rank) => ({
      rank,
      worldSize: dataSeconds.length,
      weightsDigest: 'a',
      trained: { steps: 10, seconds: 4, dataSeconds: waited },
      communication: { bytesByCollective: {}, bucketsByCollective: {} },
      memory: {},
    }));
    const state = { name: 'moons', phase: 'Succeeded', restarts: 0 };
    return reportLines({ state, seconds: 9, message: '', ranks } as never).join('\n');
  };

  it('names the rank that waited longest for its data', () => {
    assert.match(text(0, 3, 2), /data +rank 1 waited 300 ms a step for the program's data \(75\.0 % of the time\)/);
  });

  it('says nothing of data that came in time', () => {
    assert.doesNotMatch(text(0.1, 0), /waited/);
  });
});
