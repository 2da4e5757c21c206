import assert from 'node:assert/strict';
import { reportLines } from './report.ts';

describe('the report of a job', () => {
  /** Report for ranks that ran 10 steps in 4 s and waited `dataSeconds` for data. */
  const text = (...dataSeconds: readonly number[]) => {
    const ranks = dataSeconds.map((waited, rank) => ({
      rank,
      worldSize: dataSeconds.length,
      weightsDigest: 'a',
      trained: { steps: 10, seconds: 4, dataSeconds: waited },
      stepTime: { steps: 10, seconds: 0.4, parts: {} },
      communication: { bytesByCollective: {}, bucketsByCollective: {} },
      memory: {},
    }));
    const state = { name: 'moons', phase: 'Succeeded', restarts: 0 };
    return reportLines({ state, seconds: 9, message: '', ranks, unreadable: [] } as never).join('\n');
  };

  it('names the rank that waited longest for its data', () => {
    assert.match(text(0, 3, 2), /data +rank 1 waited 300 ms per step for data loading \(75\.0 % of the time\)/);
  });

  it('omits negligible data stalls', () => {
    assert.doesNotMatch(text(0.1, 0), /waited/);
  });
});
