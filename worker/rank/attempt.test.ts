import assert from 'node:assert/strict';
import { FirstFailure } from './attempt.ts';

describe('FirstFailure', () => {
  it('rejects pending waits and sets its flag synchronously, so that nothing is saved afterwards', async () => {
    const failure = new FirstFailure();
    const waiting = failure.race(new Promise(() => {}));
    assert.equal(failure.hasFailed, false);
    failure.fail(new Error('first'));
    assert.equal(failure.hasFailed, true);
    failure.fail(new Error('second'));
    await assert.rejects(waiting, /first/);
  });
});
