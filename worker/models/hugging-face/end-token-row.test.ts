import assert from 'node:assert/strict';
import type { StreamedTensor } from '../files/source-tensor.ts';
import { hasUntrainedRow } from './end-token-row.ts';

/** A head whose rows have these angles, or are zero. `read` collects the rows that are read. */
function headOf(angles: (number | undefined)[], read: number[][] = []): StreamedTensor {
  const rows = angles.map((angle, at) => {
    const length = angle === undefined ? 0 : at + 1;
    return [length * Math.cos(angle ?? 0), length * Math.sin(angle ?? 0)];
  });
  async function* chunks({ first, end } = { first: 0, end: 2 * rows.length }) {
    read.push([first / 2, end / 2]);
    yield Float32Array.from(rows.flat().slice(first, end));
  }
  return { name: 'lm_head.weight', shape: [rows.length, 2], chunks };
}

describe('the row of an end token', () => {
  it('is untrained from a cosine of 0.999 with another added token, whatever their lengths are', async () => {
    const atCosine = (cosine: number) => hasUntrainedRow(headOf([0, 2, Math.acos(cosine)]), 0, [0, 1, 2]);
    assert.deepEqual(await Promise.all([0.9999, 0.9991, 0.9989, 0.991, -1].map(atCosine)), [
      true,
      true,
      false,
      false,
      false,
    ]);
  });

  it('is untrained if it is zero, but not because another row is', async () => {
    assert.equal(await hasUntrainedRow(headOf([undefined, 1]), 0, [0, 1]), true);
    assert.equal(await hasUntrainedRow(headOf([undefined, 1]), 1, [0, 1]), false);
  });

  it('is compared only with the added tokens that have a row, and no other row is read', async () => {
    const read: number[][] = [];
    assert.equal(await hasUntrainedRow(headOf([1, 0, 0, 0, 0, 2, 3], read), 3, [6, 5, 3, 0, 7]), false);
    assert.deepEqual(read, [
      [3, 4],
      [0, 1],
      [5, 7],
    ]);
  });
});
