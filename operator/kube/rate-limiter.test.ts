import assert from 'node:assert/strict';
import { RateLimiter } from './rate-limiter.ts';
import { ManualClock } from './testing/manual-clock.ts';

describe('RateLimiter', () => {
  it('admits a burst, then spaces requests evenly, however long it was idle', async () => {
    const clock = new ManualClock();
    const limiter = new RateLimiter({ requestsPerSecond: 10, burst: 2 }, clock);
    for (let round = 0; round < 2; round++) {
      const requests = Array.from({ length: 5 }, () => limiter.wait());
      assert.deepEqual(clock.waitingMs, [100, 200, 300]);
      clock.advance(60_000);
      await Promise.all(requests);
    }
  });
});
