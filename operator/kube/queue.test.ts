import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { KeyedQueue } from './queue.ts';
import { ManualClock } from './testing/manual-clock.ts';

describe('KeyedQueue', () => {
  const make = () => {
    const clock = new ManualClock();
    return { clock, queue: new KeyedQueue({ clock, concurrencyPerNamespace: 2 }) };
  };

  it('deduplicates keys', async () => {
    const { queue } = make();
    for (let i = 0; i < 5; i++) queue.add('a');
    assert.equal(queue.depth, 1);
    assert.equal(await queue.take(), 'a');
    queue.done('a');
    assert.equal(queue.depth, 0);
  });

  it('requeues a key added during processing once, after it is done', async () => {
    const { queue } = make();
    queue.add('a');
    await queue.take();
    queue.add('a');
    queue.add('a');
    assert.equal(queue.depth, 0);
    queue.done('a');
    assert.equal(queue.depth, 1);
  });

  it('adds a key after the shortest of its delays', () => {
    const { clock, queue } = make();
    queue.addAfter('a', 1000);
    queue.addAfter('a', 300);
    queue.addAfter('a', 700);
    clock.advance(299);
    assert.equal(queue.depth, 0);
    clock.advance(1);
    assert.equal(queue.depth, 1);
    assert.deepEqual(clock.waitingMs, []);
  });

  it('backs off exponentially up to a limit, and resets on forget', () => {
    const clock = new ManualClock();
    const queue = new KeyedQueue({ clock, concurrencyPerNamespace: 2, firstDelayMs: 5, maxDelayMs: 30 });
    const delays = [1, 2, 3, 4].map(() => {
      queue.addAfterFailure('a');
      const [delay] = clock.waitingMs;
      clock.advance(delay ?? 0);
      return delay;
    });
    assert.deepEqual(delays, [5, 10, 20, 30]);
    queue.forget('a');
    queue.addAfterFailure('a');
    assert.deepEqual(clock.waitingMs, [5]);
  });

  it('honors Retry-After', () => {
    const { clock, queue } = make();
    queue.addAfterFailure('a', 2000);
    assert.deepEqual(clock.waitingMs, [2000]);
  });

  it('wakes consumers and cancels timers on close', async () => {
    const { clock, queue } = make();
    queue.addAfter('a', 1000);
    const waiting = queue.take();
    queue.close();
    assert.equal(await waiting, undefined);
    assert.equal(await queue.take(), undefined);
    assert.deepEqual(clock.waitingMs, []);
  });

  it('serves the namespaces in turn, and the keys of each in order', async () => {
    const { queue } = make();
    for (const key of ['a/1', 'a/2', 'a/3', 'b/1', 'b/2', 'c/1']) queue.add(key);
    const served: string[] = [];
    while (queue.depth > 0) {
      served.push((await queue.take())!);
      queue.done(served.at(-1)!);
    }
    assert.deepEqual(served, ['a/1', 'b/1', 'c/1', 'a/2', 'b/2', 'a/3']);
  });

  it("leaves a worker idle only if every waiting key's namespace is at its limit, in any interleaving", async () => {
    const keys = ['a/1', 'a/2', 'a/3', 'a/4', 'ab/1', 'ab/2', 'ab/3', 'c/1'];
    const move = fc.record({ kind: fc.constantFrom('add', 'take', 'done'), key: fc.constantFrom(...keys) });
    await fc.assert(
      fc.asyncProperty(fc.array(move, { maxLength: 80, size: 'max' }), async (moves) => {
        const { queue } = make();
        const working = new Set<string>();
        const owed = new Set<string>();
        let idleWorkers = 0;
        const begin = (key: string | undefined) => {
          idleWorkers -= 1;
          owed.delete(key!);
          working.add(key!);
        };
        const loadBeside = (key: string) => [...working].filter((other) => other.slice(0, -1) === key.slice(0, -1));
        for (const { kind, key } of moves) {
          if (kind === 'add') {
            owed.add(key);
            queue.add(key);
          } else if (kind === 'take') {
            idleWorkers += 1;
            void queue.take().then(begin);
          } else if (working.delete(key)) queue.done(key);
          await Promise.resolve();
          assert.ok(keys.every((each) => loadBeside(each).length <= 2));
          const servable = [...owed].filter((each) => !working.has(each) && loadBeside(each).length < 2);
          if (idleWorkers > 0) assert.deepEqual(servable, []);
        }
      }),
    );
  });

  it('never processes a key concurrently or loses an add, in any interleaving', async () => {
    const move = fc.oneof(
      fc.record({ kind: fc.constant('add' as const), key: fc.constantFrom('a', 'b', 'c') }),
      fc.record({ kind: fc.constant('take' as const), key: fc.constant('') }),
      fc.record({ kind: fc.constant('done' as const), key: fc.constantFrom('a', 'b', 'c') }),
    );
    await fc.assert(
      fc.asyncProperty(fc.array(move, { maxLength: 40 }), async (moves) => {
        const { queue } = make();
        const working = new Set<string>();
        const owed = new Set<string>();
        const take = async () => {
          const key = (await queue.take())!;
          assert.ok(!working.has(key), `${key} twice`);
          assert.ok(owed.delete(key), `${key} was not added`);
          working.add(key);
        };
        for (const { kind, key } of moves) {
          if (kind === 'add') {
            queue.add(key);
            owed.add(key);
          } else if (kind === 'done' && working.delete(key)) queue.done(key);
          else if (kind === 'take' && queue.depth > 0) await take();
        }
        for (const key of working) queue.done(key);
        working.clear();
        while (queue.depth > 0) await take();
        assert.deepEqual([...owed], []);
      }),
    );
  });
});
