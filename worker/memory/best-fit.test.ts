import assert from 'node:assert/strict';
import { BestFitAllocator } from './best-fit.ts';

const mib = 2 ** 20;

describe('BestFitAllocator', () => {
  /** A full pool of chunks of these sizes, of which those at even positions are freed again. */
  function withHoles(...sizesMib: number[]): BestFitAllocator {
    const allocator = new BestFitAllocator(mib * sizesMib.reduce((sum, size) => sum + size) + 512 * mib);
    const addresses = [...sizesMib, 512].map((size) => allocator.allocate(size * mib)!);
    for (let at = 0; at < sizesMib.length; at += 2) allocator.free(addresses[at]!);
    return allocator;
  }

  it('takes the smallest hole that fits, and the lower of two equal ones', () => {
    assert.equal(withHoles(8, 1, 4, 1, 4, 1, 2, 1).allocate(3 * mib), 9 * mib);
  });

  it('fails if enough is free, but not in one piece, until the holes coalesce', () => {
    const allocator = withHoles(4, 1, 4, 1);
    assert.equal(allocator.allocate(8 * mib), undefined);
    allocator.free(4 * mib);
    assert.equal(allocator.allocate(9 * mib), 0);
  });

  it('splits a hole only if it is twice the request, or 128 MiB larger', () => {
    const isSplit = (holeMib: number, requestMib: number) => {
      const allocator = withHoles(holeMib, 1);
      allocator.allocate(requestMib * mib);
      return allocator.allocate(1) !== undefined;
    };
    assert.deepEqual([isSplit(8, 4), isSplit(7, 4), isSplit(428, 300), isSplit(427, 300)], [true, false, true, false]);
  });
});
