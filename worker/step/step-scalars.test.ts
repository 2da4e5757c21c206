import assert from 'node:assert/strict';
import type { StepDone } from './messages.ts';
import { PendingScalars } from './step-scalars.ts';

function open(worldSize: number) {
  const published: unknown[] = [];
  const pending = new PendingScalars({ globalBatchSize: 8, worldSize }, ({ step, loss, gradientNorm }) =>
    published.push([step, loss, gradientNorm]),
  );
  const add = (step: number, hasGradientNorm: boolean) =>
    pending.add({ step, loss: 4, ownLoss: 9, seconds: 2, hasGradientNorm } as StepDone, 0);
  return { published, pending, add };
}

describe('PendingScalars', () => {
  it('publishes the steps in order, each with its own loss and gradient norm', () => {
    const { published, pending, add } = open(2);
    add(1, true);
    add(2, false);
    pending.setLoss(1, 0.5);
    pending.setLoss(2, Number.NaN);
    assert.deepEqual(published, []);
    pending.setGradientNorm(1, 3);
    assert.deepEqual(published, [
      [1, 0.5, 3],
      [2, undefined, undefined],
    ]);
  });

  it("publishes no loss if the attempt ends before the other ranks' losses arrive", () => {
    for (const worldSize of [1, 2]) {
      const { published, pending, add } = open(worldSize);
      add(1, true);
      pending.flush();
      assert.deepEqual(published, [[1, worldSize === 1 ? 4 : undefined, undefined]]);
    }
  });
});
