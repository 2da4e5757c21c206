import assert from 'node:assert/strict';
import { setImmediate } from 'node:timers/promises';
import { drainConcurrently } from './pool.ts';

describe('drainConcurrently', () => {
  it('starts nothing after a failure, and throws it once the items in progress have finished', async () => {
    const finished: number[] = [];
    const draining = drainConcurrently([0, 1, 2, 3], 2, async (queue) => {
      for (const item of queue) {
        if (item === 1) throw new Error('unreadable');
        await setImmediate();
        finished.push(item);
      }
    });
    await assert.rejects(draining, /unreadable/);
    assert.deepEqual(finished, [0]);
  });
});
