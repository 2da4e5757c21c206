import assert from 'node:assert/strict';
import { FirstFailure } from './first-failure.ts';

describe('the first failure of a worker', () => {
  it('ends whatever waits, and is known at once, so that nothing is saved after it', async () => {
    const failure = new FirstFailure();
    const waiting = failure.or(new Promise(() => {}));
    assert.equal(failure.hasHappened, false);
    failure.fail(new Error('first'));
    assert.equal(failure.hasHappened, true);
    failure.fail(new Error('second'));
    await assert.rejects(waiting, /first/);
  });
});
