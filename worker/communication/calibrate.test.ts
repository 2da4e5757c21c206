import assert from 'node:assert/strict';
import { calibrate, mergeConstants, neighbours } from './calibrate.ts';

describe('calibrate', () => {
  it('recovers the constants of a link that follows the cost model', () => {
    const [alpha, beta, o] = [200e-6, 2e-9, 20e-6];
    let clock = 0;
    // Each message costs o at both ends, overlapped with the transfer of the previous message.
    const next = (count: number, bytes: number) => {
      clock += alpha + count * Math.max(2 * o, bytes * beta);
    };
    const allToAll = () => {
      clock += alpha + 2 * 3 * o;
    };
    const found = calibrate({ next, allToAll }, 4, () => clock);
    const near = (actual: number, expected: number) =>
      assert.ok(Math.abs(actual / expected - 1) < 0.1, `${actual} ${expected}`);
    near(found.overheadSeconds, o);
    near(found.alphaSeconds, alpha);
    near(found.betaSecondsPerByte, beta);
  });

  it('needs no link for one rank', () => {
    const found = calibrate(undefined, 1, () => performance.now() / 1000);
    assert.equal(found.alphaSeconds, 0);
    assert.ok(found.gammaSecondsPerByte > 0 && found.gammaSecondsPerByte < 1e-6);
  });
});

describe('neighbours', () => {
  it('include an inter-host and an intra-host pair if ranks share hosts', () => {
    const of = (rank: number, worldSize: number, ranksPerHost: number) => neighbours(rank, { worldSize, ranksPerHost });
    assert.deepEqual(of(5, 6, 2), { network: { next: 1, previous: 3 }, local: { next: 4, previous: 4 } });
    assert.deepEqual(of(0, 6, 3), { network: { next: 3, previous: 3 }, local: { next: 1, previous: 2 } });
  });

  it('are the adjacent ranks if there is only one kind of link', () => {
    const around = { network: { next: 0, previous: 2 } };
    assert.deepEqual(neighbours(3, { worldSize: 4, ranksPerHost: 1 }), around);
    assert.deepEqual(neighbours(3, { worldSize: 4, ranksPerHost: 4 }), around);
    assert.deepEqual(neighbours(0, { worldSize: 1, ranksPerHost: 1 }), {});
  });
});

describe('mergeConstants', () => {
  it('takes the slowest link and the median of the other constants', () => {
    const of = (x: number) => ({ alphaSeconds: x, betaSecondsPerByte: x, gammaSecondsPerByte: x, overheadSeconds: x });
    assert.deepEqual(mergeConstants([of(3), of(1), of(9)]), { ...of(3), betaSecondsPerByte: 9 });
    const local = [5, 4].map((x) => ({ ...of(1), localBetaSecondsPerByte: x }));
    assert.deepEqual(mergeConstants(local), { ...of(1), localBetaSecondsPerByte: 5 });
  });
});
