import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { distribute, type SendPiece } from '../checkpoint/pieces.ts';
import { allocateState } from '../checkpoint/state-buffer.ts';
import { tf } from '../engine/tf.ts';
import { planReads, readPiece } from './sharded-reading.ts';
import type { SourceTensor } from './source-tensor.ts';

import '../engine/tfjs/cpu.ts';

const size = fc.integer({ min: 1, max: 6 });
const tensors = fc.array(
  fc.record({ outputs: size, inputs: size, window: size, isTransposed: fc.boolean(), isSharded: fc.boolean() }),
  { minLength: 1, maxLength: 4 },
);

describe('the ranks that share initial weights', () => {
  before(() => tf.setBackend('cpu'));

  it('never divide a unit of a source, such as a block of a checkpoint', () => {
    const ranges = () => [0, 30, 60, 90].map((first) => ({ first, end: first + 30 }));
    const source = { name: 'kernel', shape: [120], data: new Float32Array(120), ranges };
    const reads = [0, 1, 2].map((index) => planReads([source], { index, count: 3 }, 10));
    assert.deepEqual(
      reads.map((own) => own.map(({ first, end }) => [first, end])),
      [[[0, 60]], [[60, 90]], [[90, 120]]],
    );
  });

  it('read each stored value once, about equally many each, and end with their shards', async () => {
    const counts = fc.integer({ min: 1, max: 21 });
    const property = fc.asyncProperty(tensors, counts, fc.integer({ min: 1, max: 50 }), async (specs, count, most) => {
      const stored = specs.map(({ outputs, inputs, window }) =>
        Float32Array.from({ length: outputs * inputs * window }, (_, at) => at + 1),
      );
      const timesRead = stored.map(({ length }) => new Uint8Array(length));
      const sources = specs.map(({ outputs, inputs, window, isTransposed }, at): SourceTensor => {
        async function* chunks({ first, end } = { first: 0, end: stored[at]!.length }) {
          for (let element = first; element < end; element++) timesRead[at]![element]!++;
          for (let from = first; from < end; from += 7) yield stored[at]!.subarray(from, Math.min(end, from + 7));
        }
        const shape = [window, inputs, outputs];
        return { name: String(at), shape, chunks, ...(isTransposed && { transposed: { outputs, inputs } }) };
      });
      const states = Array.from({ length: count }, (_, index) =>
        allocateState({
          tensors: sources.map((each, at) => (specs[at]!.isSharded ? { ...each, shard: { index, count } } : each)),
        }),
      );
      const send: SendPiece = (index, piece) =>
        distribute(piece, states[index]!.tensors[Number(piece.name)]!, { index, count }, send);

      const share = stored.reduce((sum, { length }) => sum + length, 0) / count;
      for (const [index, state] of states.entries()) {
        const reads = planReads(sources, { index, count }, most);
        // A stored row has at most 36 values.
        assert.ok(reads.reduce((sum, { first, end }) => sum + end - first, 0) <= share + Math.max(most, 36));
        for (const read of reads)
          await distribute(await readPiece(read), state.tensors[Number(read.source.name)]!, { index, count }, send);
      }

      for (const [at, { outputs, inputs, window, isTransposed, isSharded }] of specs.entries()) {
        assert.deepEqual(new Set(timesRead[at]), new Set([1]));
        const values = tf.tensor(stored[at]!, [outputs, inputs, window]);
        const expected = [...(isTransposed ? tf.transpose(values) : values).dataSync()];
        const held = states.map((state) => [...state.tensors[at]!.data]);
        for (const whole of isSharded ? [held.flat()] : held) assert.deepEqual(whole, expected);
      }
    });
    await fc.assert(property);
  });
});
