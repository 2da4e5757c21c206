import assert from 'node:assert/strict';
import { ApiError } from './errors.ts';
import { type Outcome, Runner } from './runner.ts';
import { ManualClock } from './testing/manual-clock.ts';

function runner(reconcile: (key: string) => Promise<Outcome>) {
  const clock = new ManualClock();
  const results: string[] = [];
  const instance = new Runner({
    clock,
    reconcile,
    concurrency: 2,
    concurrencyPerNamespace: 1,
    observer: {
      reconciled: (result) => results.push(result),
      added: () => {},
      retried: () => {},
      active: () => {},
      failed: (_key, error) => results.push((error as Error).message),
    },
  });
  instance.start();
  return { clock, results, runner: instance };
}

const turn = () => new Promise((resolve) => setImmediate(resolve));

describe('Runner', () => {
  it('requeues a key after requeueAfterMs', async () => {
    let reconciles = 0;
    const {
      clock,
      runner: instance,
      results,
    } = runner(() => Promise.resolve(reconciles++ === 0 ? { requeueAfterMs: 500 } : {}));
    instance.queue.add('a');
    await turn();
    clock.advance(500);
    await turn();
    assert.equal(reconciles, 2);
    assert.deepEqual(results, ['requeue_after', 'success']);
    await instance.close();
  });

  it('retries a failed key after Retry-After without blocking other keys', async () => {
    const done: string[] = [];
    const {
      clock,
      runner: instance,
      results,
    } = runner((key) => {
      if (key === 'bad')
        return Promise.reject(new ApiError(429, 'TooManyRequests', 'slow down', { retryAfterMs: 3000 }));
      done.push(key);
      return Promise.resolve({});
    });
    instance.queue.add('bad');
    instance.queue.add('good');
    await turn();
    assert.deepEqual(done, ['good']);
    assert.deepEqual(clock.waitingMs, [3000]);
    assert.ok(results.includes('slow down'));
    await instance.close();
  });

  it('waits for running reconciles on close and starts no new ones', async () => {
    let finish = () => {};
    let reconciles = 0;
    const { runner: instance } = runner(() => {
      reconciles += 1;
      return new Promise((resolve) => {
        finish = () => resolve({});
      });
    });
    instance.queue.add('a');
    await turn();
    instance.queue.add('a');
    let closed = false;
    const closing = instance.close().then(() => (closed = true));
    await turn();
    assert.equal(closed, false);
    finish();
    await closing;
    assert.equal(reconciles, 1);
  });
});
