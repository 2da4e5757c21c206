import assert from 'node:assert/strict';
import { setImmediate } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import * as fc from 'fast-check';
import { loadTensor, type ModelTensor, readTensor } from './source-tensor.ts';
import {
  loadUpdate,
  lowRanksOf,
  roundedToNf4,
  selectRows,
  transposed,
  withLowRankUpdate,
  withMeanRows,
  withRows,
} from './weight-edits.ts';

/** Streams small integers, five at a time through one buffer, as a file does. */
function matrix(rows: number, columns: number, seed: number): ModelTensor & { at: (i: number, j: number) => number } {
  const at = (row: number, column: number) => ((seed + 7 * row + 3 * column) % 11) - 5;
  const buffer = new Float32Array(5);
  async function* chunks({ first, end } = { first: 0, end: rows * columns }) {
    for (let start = first; start < end; start += buffer.length) {
      const chunk = buffer.subarray(0, Math.min(buffer.length, end - start));
      for (const index of chunk.keys())
        chunk[index] = at(Math.floor((start + index) / columns), (start + index) % columns);
      yield chunk;
    }
  }
  return { name: `m${seed}`, shape: [rows, columns], chunks, at };
}

const sum = (count: number, term: (at: number) => number) =>
  Array.from({ length: count }, (_, at) => term(at)).reduce((a, b) => a + b);

describe('an edited weight', () => {
  it('has the values of its formula in any range', async () => {
    const size = fc.integer({ min: 2, max: 14 });
    const property = fc.asyncProperty(size, size, fc.nat(), fc.nat(), async (rows, columns, from, length) => {
      const weight = matrix(rows, columns, 0);
      const left = matrix(rows, 2, 1);
      const right = matrix(2, columns, 2);
      const ids = [rows - 1, 0];
      const quantized = await loadTensor(roundedToNf4(weight));
      const formulas: [ModelTensor, (row: number, column: number) => number][] = [
        [
          withLowRankUpdate(weight, left, right, 0.5),
          (i, j) => weight.at(i, j) + 0.5 * sum(2, (k) => left.at(i, k) * right.at(k, j)),
        ],
        [transposed(weight), (i, j) => weight.at(j, i)],
        [selectRows(weight, ids), (i, j) => weight.at(ids[i]!, j)],
        [withRows(weight, ids, right), (i, j) => (ids.includes(i) ? right.at(ids.indexOf(i), j) : weight.at(i, j))],
        [
          withMeanRows(weight, rows + 2),
          (i, j) => (i < rows ? weight.at(i, j) : sum(rows, (k) => weight.at(k, j)) / rows),
        ],
        [roundedToNf4(weight), (i, j) => quantized[i * columns + j]!],
      ];
      for (const [tensor, formula] of formulas) {
        const [height, width] = tensor.shape as [number, number];
        const first = from % (height * width);
        const actual = new Float32Array(1 + (length % (height * width - first)));
        await readTensor(tensor, actual, first);
        const expected = actual.map((_, at) => formula(Math.floor((first + at) / width), (first + at) % width));
        assert.deepEqual(actual, expected);
      }
    });
    await fc.assert(property, { numRuns: 50 });
  });
});

describe('the adapter of a stack of experts', () => {
  /** A weak reference keeps its target until the current task ends. */
  async function collectGarbage(): Promise<void> {
    await setImmediate();
    setFlagsFromString('--expose-gc');
    runInNewContext('gc()');
  }

  it('is read once and then released, although the gate and the up projection both read its right factor', async () => {
    let reads = 0;
    async function* chunks() {
      reads++;
      yield new Float32Array(4 * 3);
    }
    const left = { name: 'b', shape: [4, 2, 1], data: new Float32Array(4 * 2) };
    const updates = lowRanksOf({ left, right: { name: 'a', shape: [4, 1, 3], chunks }, scale: 1 }, 2);
    const load = (at: number) => loadUpdate(updates[at]!, { first: 0, end: 3 });
    for (const at of updates.keys()) {
      if (at === 6) await collectGarbage();
      await load(at);
    }
    assert.equal(reads, 1);
    await collectGarbage();
    await load(0);
    assert.equal(reads, 2);
  });
});
