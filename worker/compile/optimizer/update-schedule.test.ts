import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { UpdateSchedule } from './update-schedule.ts';

describe('UpdateSchedule', () => {
  it('counts warmup and decay in updates', () => {
    const learningRate = { peak: 1, warmupSteps: 2, decay: 'linear' } as const;
    const schedule = new UpdateSchedule({ learningRate, gradientAccumulationSteps: 2 }, { step: 0 }, 11);
    const rates = Array.from({ length: 11 }, (_, step) => schedule.learningRateOf(step));
    assert.deepEqual(rates, [0, 0, 0.5, 0.5, 1, 1, 0.75, 0.75, 0.5, 0.5, 0.25]);
  });

  it('numbers updates consecutively and fills their windows, whatever each attempt accumulates', () => {
    const attempts = fc.array(fc.tuple(fc.integer({ min: 1, max: 5 }), fc.integer({ min: 1, max: 12 })));
    fc.assert(
      fc.property(attempts, (all) => {
        let [step, updates] = [0, 0];
        for (const [size, length] of all) {
          const end = step + length;
          const settings = { learningRate: (update: number) => update, gradientAccumulationSteps: size };
          const schedule = new UpdateSchedule(settings, { step, updates }, end);
          for (let accumulated = 1; step < end; step++, accumulated++) {
            assert.deepEqual([schedule.learningRateOf(step), schedule.accumulatedSteps(step)], [updates, accumulated]);
            const isLast = accumulated === size || step === end - 1;
            assert.equal(schedule.windowEnd(step) === step + 1, isLast);
            if (isLast) [updates, accumulated] = [updates + 1, 0];
          }
          assert.equal(schedule.updatesAfter(end), updates);
        }
      }),
    );
  });
});
