import assert from 'node:assert/strict';
import { StallDetector } from './stall-detector.ts';

const waiting = (peer: number, moved = 1) => [undefined, { peer, bucket: 3, moved }];

describe('stall detection', () => {
  it('blames the silent rank after the timeout', () => {
    const stalls = new StallDetector(() => 100);
    const reported: number[] = [];
    const check = (ms: number, moved?: number) => stalls.check(waiting(2, moved), ms, (peer) => reported.push(peer));
    assert.deepEqual([check(0), check(40), check(60), check(80), check(99)], Array(5).fill(undefined));
    assert.deepEqual(reported, [2]);
    assert.equal(check(100, 2), undefined);
    assert.equal(check(199, 2), undefined);
    assert.deepEqual(check(200, 2), { rank: 2, bucket: 3 });
  });

  it('blames the rank at the end of the wait chain', () => {
    const stalls = new StallDetector(() => 100);
    stalls.check(waiting(2), 0, () => {});
    stalls.recordWait(2, 1, 60);
    stalls.recordWait(1, 4, 60);
    assert.deepEqual(
      stalls.check(waiting(2), 100, () => {}),
      { rank: 4, bucket: 3 },
    );
  });

  it('ignores stale reports and terminates on a wait cycle', () => {
    const stalls = new StallDetector(() => 100);
    stalls.check(waiting(2), 1000, () => {});
    stalls.recordWait(2, 1, 900);
    assert.equal(stalls.check(waiting(2), 1100, () => {})?.rank, 2);
    stalls.recordWait(2, 1, 1050);
    stalls.recordWait(1, 2, 1050);
    assert.equal(stalls.check(waiting(2), 1100, () => {})?.rank, 1);
  });
});
