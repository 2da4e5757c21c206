import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { fillLocalGradient, treeSum } from '../../../test/bench/allreduce/reference.ts';
import { roundToHalves, widenBfloat16 } from '../../engine/host-kernels.ts';
import { type SumTree, sumTree } from '../testing/tree.ts';
import { createKernel, scratchBytes, sharedMemory } from './kernel.ts';

/** Sums `parts` with the kernel. `shift` misaligns the inputs by multiples of 4 bytes. */
function kernelSum(parts: readonly Float32Array[], shift: number): Float32Array {
  return sumAndCheck(parts, shift).sum;
}

/** Like kernelSum, but also returns the kernel's finiteness flag. */
function sumAndCheck(
  parts: readonly Float32Array[],
  shift: number,
  isBfloat16 = false,
): { sum: Float32Array; isFinite: boolean } {
  const stride = Math.ceil(parts[0]!.byteLength / 64) * 64 + 64 + 4 * shift;
  const scratch = (parts.length + 1) * stride;
  const aligned = Math.ceil(scratch / 64) * 64;
  const memory = sharedMemory(aligned + scratchBytes(parts.length));
  const sources = parts.map((part, i) => {
    new Float32Array(memory.buffer, (i + 1) * stride, part.length).set(part);
    return (i + 1) * stride;
  });
  const isFinite = createKernel(memory, aligned).sum(0, sources, parts[0]!.byteLength, isBfloat16);
  return { sum: new Float32Array(memory.buffer, 0, parts[0]!.length).slice(), isFinite };
}

const bits = (values: Float32Array) => new Uint32Array(values.buffer, values.byteOffset, values.length);

describe('tree sum kernel', () => {
  it('is bitwise identical to scalar float32 addition in tree order, for any count, length and alignment', () => {
    fc.assert(
      fc.property(
        fc.integer({ min: 1, max: 19 }),
        fc.integer({ min: 1, max: 700 }),
        fc.nat(15),
        fc.nat(),
        (count, length, shift, seed) => {
          const parts = Array.from({ length: count }, (_, rank) => {
            const part = new Float32Array(length);
            fillLocalGradient(part, rank, seed, 0);
            return part;
          });
          assert.deepEqual(bits(kernelSum(parts, shift)), bits(treeSum(parts)));
        },
      ),
    );
  });

  it('detects a non-finite sum at any position', () => {
    fc.assert(
      fc.property(
        fc.integer({ min: 2, max: 19 }),
        fc.integer({ min: 1, max: 5000 }),
        fc.nat(),
        fc.nat(),
        fc.constantFrom(Number.NaN, Infinity, -Infinity, 3.4e38, -3.4e38, 1e-45, 0),
        (count, length, rank, element, number) => {
          const parts = Array.from({ length: count }, () => new Float32Array(length).fill(-1e37 / count));
          parts[rank % count]![element % length] = number;
          assert.equal(sumAndCheck(parts, 0).isFinite, treeSum(parts).every(Number.isFinite));
        },
      ),
    );
  });

  it('rounds each partial sum of bfloat16 in tree order, and detects a non-finite one in either half of a word', () => {
    const values = fc.constantFrom(0, 3e38, Number.NaN, -Infinity);
    fc.assert(
      fc.property(
        fc.integer({ min: 2, max: 9 }),
        fc.integer({ min: 1, max: 2100 }),
        fc.nat(),
        values,
        (count, words, seed, special) => {
          const parts = Array.from({ length: count }, (_, rank) => {
            const part = new Float32Array(2 * words);
            fillLocalGradient(part, rank, seed, 0);
            return roundToHalves(part.with(seed % part.length, special), 'bfloat16');
          });
          const added = (tree: SumTree): Uint16Array => {
            if (typeof tree === 'number') return parts[tree]!;
            const [left, right] = tree.map((each) => widenBfloat16(added(each)));
            return roundToHalves(
              left!.map((value, at) => value + right![at]!),
              'bfloat16',
            );
          };
          const expected = added(sumTree(count));
          const { sum, isFinite } = sumAndCheck(
            parts.map(({ buffer }) => new Float32Array(buffer)),
            0,
            true,
          );
          assert.equal(isFinite, widenBfloat16(expected).every(Number.isFinite));
          if (isFinite) assert.deepEqual(new Uint16Array(sum.buffer), expected);
        },
      ),
    );
  });

  it('handles inputs that span several blocks', () => {
    const parts = Array.from({ length: 7 }, (_, rank) => {
      const part = new Float32Array(20_001);
      fillLocalGradient(part, rank, 0, 0);
      return part;
    });
    assert.deepEqual(bits(kernelSum(parts, 0)), bits(treeSum(parts)));
  });

  it('passes subnormals and signed zeros through', () => {
    const parts = [1, 2, 3].map(() => Float32Array.of(1e-45, -0));
    assert.deepEqual(bits(kernelSum(parts, 0)), bits(treeSum(parts)));
  });

  it('reduces in place into any source, and stops writing at a non-finite block', () => {
    const length = 5000;
    for (const count of [2, 3, 4, 5, 8, 11])
      for (let own = 0; own < count; own++) {
        const memory = sharedMemory(4 * length * count + scratchBytes(count));
        const parts = Array.from({ length: count }, (_, rank) => {
          const part = new Float32Array(memory.buffer, 4 * length * rank, length);
          fillLocalGradient(part, rank, 0, 0);
          return part;
        });
        const sum = createKernel(memory, 4 * length * count).sum;
        const [expected, before] = [treeSum(parts), parts[own]!.slice()];
        const sources = parts.map(({ byteOffset }) => byteOffset);
        assert.ok(sum(sources[own]!, sources, 4 * length));
        assert.deepEqual(bits(parts[own]!), bits(expected));

        parts[own]!.set(before);
        parts[own]![length - 1] = Number.NaN;
        assert.ok(!sum(sources[own]!, sources, 4 * length));
        assert.ok(Number.isNaN(parts[own]![length - 1]));
      }
  });

  it('differs from adding left to right, so that the test above can fail', () => {
    const parts = [1, 1e8, -1e8, 1].map((v) => Float32Array.of(v));
    assert.notEqual(
      treeSum(parts)[0],
      parts.reduce((a, p) => Math.fround(a + p[0]!), 0),
    );
  });
});
