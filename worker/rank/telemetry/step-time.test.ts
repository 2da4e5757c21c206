import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { stepTimeOf, type TimedRun } from './step-time.ts';

const runOf = (seconds: number, dataSeconds: number, exposedSeconds: number, workSeconds: object) =>
  ({ trained: { steps: 4, seconds, dataSeconds }, exposedSeconds, lastStep: { workSeconds } }) as TimedRun;

describe('stepTimeOf', () => {
  it('gives the means, and calls the rest other', () => {
    assert.deepEqual(stepTimeOf(runOf(40, 4, 8, { forward: 8, backward: 16, update: 0 })).stepTime, {
      steps: 4,
      seconds: 10,
      parts: { data: 1, forward: 2, backward: 4, communication: 2, other: 1 },
    });
  });

  it('has parts that add up to the step, even if the device has reported work of the next step', () => {
    const seconds = fc.integer({ min: 0, max: 99 });
    fc.assert(
      fc.property(seconds, seconds, seconds, seconds, seconds, (data, exposed, busy, forward, backward) => {
        const { stepTime } = stepTimeOf(runOf(data + exposed + busy, data, exposed, { forward, backward }));
        const sum = Object.values(stepTime!.parts).reduce((total, each) => total + each, 0);
        assert.ok(Math.abs(sum - stepTime!.seconds) < 1e-9);
      }),
    );
  });
});
