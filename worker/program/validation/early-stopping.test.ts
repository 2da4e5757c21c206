import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { type EarlyStoppingState, noImprovementWarning, updateEarlyStopping } from './early-stopping.ts';

const monitor = { metric: 'loss', mode: 'min', patience: 2, minDelta: 0 } as const;

/** Feeds the values to the early-stopping rule until it stops. */
function follow(values: readonly number[], args: Parameters<typeof updateEarlyStopping>[2] = monitor) {
  let earlyStopping: EarlyStoppingState | undefined;
  const best: number[] = [];
  for (const [step, value] of values.entries()) {
    const update = updateEarlyStopping(earlyStopping, { step, value }, args);
    earlyStopping = update.earlyStopping;
    if (update.isBest) best.push(step);
    if (update.stopReason !== undefined) return { best, end: step, stopReason: update.stopReason };
  }
  return { best, end: undefined };
}

/** EarlyStopping.on_epoch_end of Keras. */
function kerasEnd(values: readonly number[], patience: number, minDelta: number): number | undefined {
  let [best, wait] = [Infinity, 0];
  for (const [step, value] of values.entries()) {
    wait += 1;
    if (value + minDelta < best) [best, wait] = [value, 0];
    if (wait >= patience && step > 0) return step;
  }
  return undefined;
}

describe('updateEarlyStopping', () => {
  it('stops once patience runs out, and reports the last improvement', () => {
    const { best, end, stopReason } = follow([5, 3, 4, 3, 2]);
    assert.deepEqual([best, end], [[0, 1], 3]);
    assert.match(stopReason ?? '', /^loss on validation samples has not improved since step 1, when it was 3$/);
    assert.deepEqual(follow([0.5, 0.7, 0.6, 0.6], { ...monitor, metric: 'accuracy', mode: 'max' }).best, [0, 1]);
    assert.equal(follow([1, 2, 3, 4], { ...monitor, patience: undefined }).end, undefined);
  });

  it('stops at the same point as EarlyStopping in Keras', () => {
    const values = fc.array(fc.integer({ min: -4, max: 4 }), { maxLength: 30 });
    fc.assert(
      fc.property(values, fc.integer({ min: 1, max: 4 }), fc.integer({ min: 0, max: 2 }), (all, patience, minDelta) => {
        assert.equal(follow(all, { ...monitor, patience, minDelta }).end, kerasEnd(all, patience, minDelta));
      }),
    );
  });

  it('treats an improvement below minDelta as the best model without resetting patience', () => {
    assert.deepEqual(follow([3, 2.9, 2.8], { ...monitor, minDelta: 1 }), {
      best: [0, 1, 2],
      end: 2,
      stopReason: 'loss on validation samples has not improved since step 0, when it was 3',
    });
  });

  it('ignores a repeated step, and resets if the metric changes', () => {
    const first = updateEarlyStopping(undefined, { step: 1, value: 3 }, monitor);
    const second = updateEarlyStopping(first.earlyStopping, { step: 2, value: 4 }, monitor);
    assert.deepEqual(updateEarlyStopping(second.earlyStopping, { step: 2, value: 4.01 }, monitor), second);
    const other = updateEarlyStopping(
      second.earlyStopping,
      { step: 2, value: 0.1 },
      { ...monitor, metric: 'accuracy', mode: 'max' },
    );
    assert.deepEqual([other.isBest, other.earlyStopping.waited], [true, 0]);
  });
});

describe('noImprovementWarning', () => {
  const warningAfter = (values: readonly number[], firstStep = 0) => {
    let state: EarlyStoppingState | undefined;
    for (const [at, value] of values.entries())
      state = updateEarlyStopping(state, { step: firstStep + at, value }, monitor).earlyStopping;
    return noImprovementWarning(state);
  };

  it('warns exactly if there are validations after the one of step 0, and none is better', () => {
    fc.assert(
      fc.property(fc.array(fc.integer({ min: 1, max: 4 }), { maxLength: 5 }), fc.nat(1), (values, firstStep) => {
        const isExpected = firstStep === 0 && values.length > 1 && Math.min(...values) === values[0];
        assert.equal(warningAfter(values, firstStep) !== undefined, isExpected);
      }),
    );
  });

  it('names the metric and its value before training', () => {
    assert.match(warningAfter([1.1, 2])!.message, /^training did not help: .* better loss than the 1\.1 before/);
  });
});
