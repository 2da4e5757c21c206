import assert from 'node:assert/strict';
import { exceededLimit } from './size-limits.ts';

const nested = (depth: number): unknown => JSON.parse(`${'['.repeat(depth)}1${']'.repeat(depth)}`);
/** A list counts as one value too. */
const withValues = (count: number) => Array.from({ length: count - 1 }, () => 0);
/** The quotes take two bytes, and so does each letter. */
const withKiB = (kiB: number) => 'é'.repeat(512 * kiB - 1);

describe('exceededLimit', () => {
  it('accepts a value at each limit', () => {
    for (const value of [nested(64), withValues(16_384), withKiB(256), undefined])
      assert.equal(exceededLimit(value, 128), undefined);
  });

  it('names the limit that a value exceeds', () => {
    assert.equal(exceededLimit(nested(65)), 'is nested more than 64 levels deep');
    assert.equal(exceededLimit(nested(100_000)), 'is nested more than 64 levels deep');
    assert.equal(exceededLimit(withValues(16_385)), 'has more than 16384 values');
    assert.equal(exceededLimit(`${withKiB(256)}x`), 'is larger than 256 KiB as JSON');
  });

  it('has lower limits for many workers', () => {
    for (const value of [withValues(2048), withKiB(64)]) assert.equal(exceededLimit(value, 1024), undefined);
    assert.equal(exceededLimit(withValues(2049), 1024), 'has more than 2048 values, the limit for 1024 workers');
    assert.equal(exceededLimit(withKiB(65), 1024), 'is larger than 64 KiB as JSON, the limit for 1024 workers');
  });
});
