import assert from 'node:assert/strict';
import { fitsPool, fitsPoolSafely, type MemoryRequest } from './fragmentation.ts';

const gibibyte = 2 ** 30;
const allocate = (id: number, gibibytes: number): MemoryRequest => ({ id, bytes: gibibytes * gibibyte });
const release = (id: number): MemoryRequest => ({ id });

describe('fitsPoolSafely', () => {
  it('requires 1 % of the pool to spare', () => {
    const requests = [allocate(0, 100)];
    assert.ok(fitsPool(requests, 100.5 * gibibyte));
    assert.ok(!fitsPoolSafely(requests, 100.5 * gibibyte));
    assert.ok(fitsPoolSafely(requests, 101.5 * gibibyte));
  });

  it('rejects requests that fit a smaller pool, but not the actual one', () => {
    // Request 3 takes the end of the pool only if that is smaller than the hole of request 0, which request 4 needs.
    const requests = [
      allocate(0, 100),
      allocate(1, 100),
      allocate(2, 99),
      release(0),
      allocate(3, 60),
      release(1),
      allocate(4, 200),
    ];
    assert.ok(fitsPool(requests, 396 * gibibyte));
    assert.ok(!fitsPoolSafely(requests, 400 * gibibyte));
  });
});
