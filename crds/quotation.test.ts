import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { quotation, withoutQuotations } from './quotation.ts';

describe('quotations', () => {
  const cell = fc.string({ unit: fc.constantFrom('X', 'Y', '⟪', '⟫', '\n', ' ⟪') });

  it('are removed whole, whatever the row has', () => {
    const property = fc.property(cell, cell, (first, second) => {
      const message = `column a is null${quotation(first)}, and b too${quotation(second)}; repair it`;
      assert.equal(withoutQuotations(message), 'column a is null, and b too; repair it');
    });
    fc.assert(property, { seed: 1 });
  });

  it('are removed from a text whose beginning or end was cut', () => {
    const property = fc.property(cell, fc.nat(60), (row, at) => {
      const log = `one${quotation(row)}; repair it\ntwo${quotation(row)}\nthree`;
      for (const part of [log.slice(at), log.slice(0, at)]) assert.doesNotMatch(withoutQuotations(part), /[XY]/);
    });
    fc.assert(property, { seed: 1 });
  });
});
