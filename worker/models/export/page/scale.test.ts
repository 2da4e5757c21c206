import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { fractionScale, linear, linearOrLogarithmic, type Scale, stepScale } from './scale.ts';

/** Asserts that the axis has a few increasing ticks and covers all values. */
function check({ position, ticks }: Scale, values: readonly number[]): void {
  assert.ok(ticks.length >= 2 && ticks.length <= 7, `${ticks.length} ticks`);
  const places = ticks.map(position);
  assert.ok(places.every((at, tick) => at >= -1e-9 && at <= 1 + 1e-9 && (tick === 0 || at > (places[tick - 1] ?? 0))));
  for (const value of values) assert.ok(position(value) >= -1e-9 && position(value) <= 1 + 1e-9, `${value} is outside`);
}

const some = <T>(value: fc.Arbitrary<T>) => fc.array(value, { minLength: 1, maxLength: 20 });

describe('an axis', () => {
  it('covers every value and has a few ticks', () => {
    fc.assert(
      fc.property(some(fc.double({ min: -1e9, max: 1e9, noNaN: true })), (values) => check(linear(values), values)),
    );
    fc.assert(
      fc.property(some(fc.double({ min: 1e-9, max: 1e9, noNaN: true })), (values) =>
        check(linearOrLogarithmic(values), values),
      ),
    );
    fc.assert(
      fc.property(some(fc.double({ min: 0, max: 1, noNaN: true })), (shares) => check(fractionScale(shares), shares)),
    );
    fc.assert(
      fc.property(fc.nat(1e9), fc.integer({ min: 1, max: 1e9 }), (first, steps) =>
        check(stepScale(first, first + steps), [first, first + steps]),
      ),
    );
  });

  it('starts at 0 and has ticks that are round in the given unit', () => {
    assert.deepEqual(linear([2.26, 0.1]).ticks, [0, 1, 2, 3]);
    assert.deepEqual(linear([0]).ticks, [0, 0.5]);
    check(linear([-1e9]), [-1e9]);
    assert.deepEqual(
      linear([14.6 * 2 ** 20], 2 ** 20).ticks,
      [0, 5, 10, 15].map((mib) => mib * 2 ** 20),
    );
    assert.deepEqual(stepScale(0, 280).ticks, [0, 100, 200, 280]);
    assert.deepEqual(stepScale(0, 3).ticks, [0, 1, 2, 3]);
  });

  it('for fractions starts near the minimum, so that values close to 1 are distinguishable', () => {
    const { ticks } = fractionScale([0.947, 0.966, 0.983]);
    assert.deepEqual(
      ticks.map((tick) => Math.round(100 * tick)),
      [94, 96, 98, 100],
    );
  });

  it('is logarithmic only if outliers would flatten the other values', () => {
    assert.equal(linearOrLogarithmic([2.3, 0.2, 0.1]).isLogarithmic, false);
    const { isLogarithmic, ticks } = linearOrLogarithmic([900, 0.5, 0.2]);
    assert.deepEqual([isLogarithmic, ticks], [true, [0.1, 1, 10, 100, 1000]]);
    assert.equal(linearOrLogarithmic([900, 0, 0.2]).isLogarithmic, false);
  });
});
