import assert from 'node:assert/strict';
import { setImmediate as turn } from 'node:timers/promises';
import * as fc from 'fast-check';
import { closeQueue, createQueue, type PreparedBatch, queueSize, readBatches, writeBatches } from './queue.ts';

const parts = [
  { dtype: 'float32', shape: [4, 3] },
  { dtype: 'int32', shape: [4] },
] as const;

/** A batch whose values identify its index. */
const batch = (count: number, samples = 4): PreparedBatch => ({
  samples,
  feeds: [new Float32Array(3 * samples).fill(count / 2), new Int32Array(samples).fill(count)],
});

async function* produce(count: number, lastSamples: number, pause: () => Promise<unknown>) {
  for (let at = 0; at < count; at++) {
    await pause();
    yield batch(at, at === count - 1 ? lastSamples : 4);
  }
}

describe('the batch queue', () => {
  it('delivers all batches in order, whether the writer or the reader is faster', async () => {
    const cases = fc.record({
      count: fc.integer({ min: 0, max: 200 }),
      lastSamples: fc.integer({ min: 1, max: 4 }),
      writerPauses: fc.infiniteStream(fc.boolean()),
      readerPauses: fc.infiniteStream(fc.boolean()),
    });
    const pauser = (pauses: IterableIterator<boolean>) => async () => {
      if (pauses.next().value === true) await turn();
    };
    await fc.assert(
      fc.asyncProperty(cases, async ({ count, lastSamples, writerPauses, readerPauses }) => {
        const queue = createQueue(parts);
        const writing = writeBatches(queue, produce(count, lastSamples, pauser(writerPauses)), (error) =>
          assert.fail(String(error)),
        );
        const read: PreparedBatch[] = [];
        const pause = pauser(readerPauses);
        for await (const { samples, feeds } of readBatches(queue)) {
          read.push({ samples, feeds: feeds.map((feed) => feed.slice()) });
          await pause();
        }
        await writing;
        const expected = Array.from({ length: count }, (_, at) => batch(at, at === count - 1 ? lastSamples : 4));
        assert.deepEqual(read, expected);
      }),
      { numRuns: 30 },
    );
  });

  it('delivers the batches written before a failure, then reports it', async () => {
    const errors: unknown[] = [];
    const failing = async function* () {
      yield batch(0);
      throw new Error('no more');
    };
    const queue = createQueue(parts);
    await writeBatches(queue, failing(), (error) => errors.push(error));
    const batches = readBatches(queue);
    assert.equal((await batches.next()).done, false);
    assert.deepEqual(await batches.next(), { done: true, value: 'failed' });
    assert.match(String(errors), /no more/);
  });

  it('wakes a waiting reader if the writer is terminated', async () => {
    const queue = createQueue(parts);
    const next = readBatches(queue).next();
    await turn();
    closeQueue(queue, 'failed');
    assert.deepEqual(await next, { done: true, value: 'failed' });
  });

  it('holds three large batches, and as many small ones as fit into 4 MiB', () => {
    assert.deepEqual(queueSize([{ dtype: 'float32', shape: [64, 224, 224, 3] }]), {
      slots: 3,
      bytes: 3 * 64 * 224 * 224 * 3 * 4,
    });
    assert.equal(queueSize([{ dtype: 'float32', shape: [64, 1024] }]).slots, 16);
    assert.equal(queueSize(parts).slots, 64);
  });
});
