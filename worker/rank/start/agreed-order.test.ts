import assert from 'node:assert/strict';
import { agreedOrder } from './agreed-order.ts';

describe('agreedOrder', () => {
  it("is rank 0's order, whatever a rank's own config says", () => {
    assert.equal(agreedOrder([{ order: 'FIFO' }, { order: '' }], undefined), 'FIFO');
    assert.equal(agreedOrder([{ order: '' }, { order: 'Priority' }], 'Priority'), undefined);
  });

  it('leaves no order unset if a rank cannot try both', () => {
    assert.equal(agreedOrder([{ order: '' }, {}], undefined), 'Priority');
    assert.equal(agreedOrder([{}, { order: 'FIFO' }], 'FIFO'), 'FIFO');
  });
});
