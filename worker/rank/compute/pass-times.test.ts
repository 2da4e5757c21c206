import assert from 'node:assert/strict';
import { currentTimeoutMs } from '../../communication/timeout.ts';
import { FirstPass, PassTimes } from './pass-times.ts';

describe('the timeout that follows the passes', () => {
  const secondsOf = ({ minTimeoutMs }: PassTimes) => currentTimeoutMs({ timeoutMs: 120_000, minTimeoutMs }) / 1000;

  it('is the setting if steps are short', () => {
    const passes = new PassTimes();
    passes.predict(2);
    passes.passEnded(5);
    passes.stepEnded(10);
    assert.equal(secondsOf(passes), 120);
  });

  it('lets a peer take twice as long for a step of many short passes, also for the first', () => {
    const passes = new PassTimes();
    for (let pass = 1; pass < 200; pass++) passes.passEnded(5);
    assert.equal(secondsOf(passes), 995);
    passes.stepEnded(1000);
    passes.passEnded(5);
    assert.equal(secondsOf(passes), 1000);
  });

  it('follows a first pass that is slower than predicted, while it runs', () => {
    const passes = new PassTimes();
    let nowMs = 1e6;
    const first = new FirstPass(passes.minTimeoutMs, () => nowMs);
    const secondsAfter = (seconds: number) => {
      nowMs += 1000 * seconds;
      first.allowForTimeSoFar();
      return secondsOf(passes);
    };
    passes.predict(50);
    assert.equal(secondsAfter(1000), 150);
    first.begin(120);
    assert.deepEqual([secondsAfter(10), secondsAfter(90)], [150, 300]);
    first.end();
    assert.equal(secondsAfter(1000), 300);
  });

  it('is three passes, as predicted or as measured, whichever is longer', () => {
    const passes = new PassTimes();
    passes.predict(763);
    assert.equal(secondsOf(passes), 2289);
    passes.stepEnded(500);
    assert.equal(secondsOf(passes), 2289);
    passes.passEnded(100);
    passes.stepEnded(1100);
    assert.equal(secondsOf(passes), 3000);
  });

  it('returns to the setting after a stall', () => {
    const passes = new PassTimes();
    passes.stepEnded(100);
    for (let step = 0; step < 100; step++) passes.stepEnded(1);
    assert.equal(secondsOf(passes), 120);
  });

  it('stays within what a timer can count', () => {
    const passes = new PassTimes();
    passes.predict(Infinity);
    assert.equal(secondsOf(passes), 2_147_483);
  });
});
