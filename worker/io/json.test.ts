import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { parseBoundedJson } from './json.ts';

describe('parseBoundedJson', () => {
  it('counts values, whatever the strings contain', () => {
    const texts = fc.array(fc.string({ unit: fc.constantFrom('\\', '"', ',', '[', '{', ']', 'a') }), { minLength: 1 });
    fc.assert(
      fc.property(texts, (values) => {
        assert.deepEqual(parseBoundedJson(JSON.stringify(values), values.length), values);
        assert.throws(() => parseBoundedJson(JSON.stringify(values), values.length - 1), RangeError);
      }),
    );
  });

  it('limits the depth', () => assert.throws(() => parseBoundedJson('['.repeat(300)), /more than 256 levels/));
});
