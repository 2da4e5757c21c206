import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { addLowRank, areFinite, type HalfType, roundToHalves, widenBfloat16 } from './host-kernels.ts';

const floatsOf = (words: ArrayLike<number>) => new Float32Array(Uint32Array.from(words).buffer);

const valuesOf: Record<HalfType, (halves: Uint16Array) => number[]> = {
  bfloat16: (halves) => [...floatsOf(Array.from(halves, (half) => half * 0x1_0000))],
  float16: (halves) => [...new Float16Array(halves.buffer)],
};

describe('areFinite', () => {
  it('agrees with Number.isFinite for a value at any place, in float32 and in bfloat16', () => {
    const lengths = fc.integer({ min: 1, max: 20_000 });
    // The lower half of the other values has the bits of a NaN.
    const otherWord = 0x3f80_ffff;
    const words = fc.oneof(fc.nat(0xffff_ffff), fc.constantFrom(0x7f80_0000, 0xff80_0000, 0x7f80_0001, 0x7f7f_ffff));
    const property = fc.property(lengths, fc.nat(), words, (length, place, word) => {
      const all = new Uint32Array(length).fill(otherWord).with(place % length, word);
      assert.equal(areFinite(floatsOf(all)), floatsOf(all).every(Number.isFinite));
      const halves = Uint16Array.from(all, (each) => each >>> 16);
      assert.equal(areFinite(halves), valuesOf.bfloat16(halves).every(Number.isFinite));
    });
    fc.assert(property);
  });
});

describe('rounding to 16 bits', () => {
  // Every upper half, with lower halves on both sides of the ties of both types.
  const lowerHalves = [0, 1, 0xfff, 0x1000, 0x1001, 0x3000, 0x7fff, 0x8000, 0x8001, 0xefff, 0xf000];
  const values = floatsOf(
    lowerHalves.flatMap((lower) => Array.from({ length: 0x1_0000 }, (_, upper) => upper * 0x1_0000 + lower)),
  );

  it('gives the nearest float16, as Float16Array does', () => {
    const expected = new Float16Array(values);
    const actual = valuesOf.float16(roundToHalves(values, 'float16'));
    assert.equal(
      actual.findIndex((value, at) => !Object.is(value, expected[at])),
      -1,
    );
  });

  for (const dtype of ['bfloat16', 'float16'] as const) {
    it(`draws one of the two neighbours in ${dtype}, and never turns a finite result into infinity`, () => {
      const nearestBits = roundToHalves(values, dtype);
      const drawnBits = roundToHalves(values, dtype, undefined, 7);
      const nearest = valuesOf[dtype](nearestBits);
      const drawn = valuesOf[dtype](drawnBits);
      const wrong = values.findIndex((value, at) => {
        if (drawnBits[at] === nearestBits[at]) return false;
        const isAdjacent = Math.abs(drawnBits[at]! - nearestBits[at]!) === 1;
        const isOnOtherSide = (drawn[at]! - value) * (nearest[at]! - value) < 0;
        return !(isAdjacent && isOnOtherSide && Number.isFinite(drawn[at]));
      });
      assert.equal(wrong, -1);
    });

    it(`draws the same ${dtype} however the values are divided`, () => {
      const some = values.subarray(0x1_3000, 0x1_6001).map((value) => value * 1.001);
      const whole = roundToHalves(some, dtype, undefined, 2 ** 32 - 100);
      const property = fc.property(fc.nat(some.length), (first) => {
        const part = roundToHalves(some.subarray(first), dtype, undefined, 2 ** 32 - 100 + first);
        assert.deepEqual(part, whole.subarray(first));
      });
      fc.assert(property, { numRuns: 20 });
    });
  }
});

describe('a low-rank update', () => {
  it('sums its products in float32, in the order of the rank', () => {
    const size = fc.integer({ min: 1, max: 21 });
    const matrix = (length: number, phase: number) => Float32Array.from({ length }, (_, at) => Math.sin(phase + at));
    const property = fc.property(size, size, size, (rows, columns, rank) => {
      const values = matrix(rows * columns, 0);
      const left = matrix(rows * rank, 1);
      const right = matrix(rank * columns, 2);
      const expected = values.map((value, at) => {
        const row = Math.floor(at / columns);
        let sum = 0;
        for (let k = 0; k < rank; k++)
          sum = Math.fround(sum + Math.fround(left[row * rank + k]! * right[k * columns + (at % columns)]!));
        return value + Math.fround(1.5 * sum);
      });
      addLowRank(values, { left, right, rank, scale: 1.5 });
      assert.deepEqual(values, expected);
    });
    fc.assert(property);
  });
});

describe('bfloat16', () => {
  const halves = Uint16Array.from({ length: 150_001 }, (_, at) => (at % 2) * 0x8000 + ((at + 1) % 0x7f80));
  const words = Uint32Array.from(halves, (half) => half * 0x1_0000);

  it('is widened to the upper half of a float32, also into a buffer that was in use', () => {
    const target = new Float32Array(halves.length + 2).fill(Math.PI).subarray(1);
    assert.deepEqual(widenBfloat16(halves, target), new Float32Array(words.buffer));
  });

  it('keeps exact values, and rounds the few others among them', () => {
    const inexact = words.with(70_000, words[70_000]! + 0x8001).with(150_000, words[150_000]! + 0x7fff);
    const values = new Float32Array(inexact.buffer).subarray(1);
    assert.deepEqual(roundToHalves(values, 'bfloat16'), halves.with(70_000, halves[70_000]! + 1).subarray(1));
  });
});
