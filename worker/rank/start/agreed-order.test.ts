import assert from 'node:assert/strict';
import { agreedOrder } from './agreed-order.ts';

describe('agreedOrder', () => {
  it("is rank 0's order, whatever a rank's own config says", () => {
    assert.equal(agreedOrder([{ order: 'FIFO' }, { order: '' }]), 'FIFO');
    assert.equal(agreedOrder([{ order: '' }, { order: 'Priority' }]), undefined);
  });
});
