import assert from 'node:assert/strict';
import {
  isLostWorker,
  type LossRecord,
  lossIntervalSeconds,
  withAttemptClosed,
  withCheckpoint,
  withNewAttempt,
} from './losses.ts';

const first = withNewAttempt({ losses: 0, trainingSeconds: 0, costsSeconds: [] }, false);
const trained: LossRecord = { ...withCheckpoint(first, 2), trainingSeconds: 3600 };

describe("the interval that follows a job's losses", () => {
  it('is infinite until a lost worker has sent the job back to a checkpoint', () => {
    assert.equal(lossIntervalSeconds(trained), Infinity);
    assert.equal(lossIntervalSeconds(withNewAttempt(withAttemptClosed(trained), false)), Infinity);
    assert.equal(lossIntervalSeconds(withNewAttempt(trained, true)), Infinity);
  });

  it('is √(2 × cost × time between losses), and grows while nothing fails', () => {
    const once = withNewAttempt(trained, false);
    assert.equal(lossIntervalSeconds(once), 120);
    assert.equal(lossIntervalSeconds({ ...once, trainingSeconds: 4 * 3600 }), 240);
    assert.equal(lossIntervalSeconds({ ...once, losses: 4 }), 60);
  });

  it('is 0 if the cost is unknown, or if the lost attempt has saved nothing with it', () => {
    assert.equal(lossIntervalSeconds(withNewAttempt({ ...first, trainingSeconds: 40 }, false)), 0);
    assert.equal(lossIntervalSeconds(withNewAttempt(withNewAttempt(trained, false), false)), 0);
  });

  it('ignores one slow write, but follows a storage that stays slow', () => {
    const after = (...costs: number[]) => costs.reduce(withCheckpoint, withNewAttempt(trained, false));
    assert.equal(lossIntervalSeconds(after(200)), 120);
    assert.equal(lossIntervalSeconds(after(200, 200, 200)), 1200);
  });

  it('doubles with each checkpoint that is skipped, also if the cost is unknown', () => {
    assert.equal(lossIntervalSeconds(withNewAttempt(trained, false), 2), 480);
    assert.equal(lossIntervalSeconds(withNewAttempt(first, false), 3), 8);
  });
});

describe('isLostWorker', () => {
  it('tells a lost worker from an error of the program, on this rank or on another', () => {
    for (const cause of ['peerLost', 'allReduceTimeout', 'deviceFailed', 'terminated'] as const) {
      assert.ok(isLostWorker({ class: cause }), cause);
      assert.ok(isLostWorker({ class: 'peerLost', rootClass: cause }), cause);
    }
    for (const cause of ['program', 'nonFinite', 'dataFailed', 'dataUnavailable', 'outOfMemory', 'storage'] as const) {
      assert.ok(!isLostWorker({ class: cause }), cause);
      assert.ok(!isLostWorker({ class: 'peerLost', rootClass: cause }), cause);
    }
  });
});
