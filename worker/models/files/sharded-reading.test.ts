import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { distribute, type Peers } from '../../checkpoint/pieces.ts';
import { heldElements } from '../../checkpoint/shards.ts';
import { allocateState, type StateLayout } from '../../checkpoint/state-buffer.ts';
import { packedWords, type Quantization, quantizations, quantize } from '../../engine/quantized-matrix.ts';
import { tf } from '../../engine/tf.ts';
import type { HostTensor } from '../../graph/saved-model.ts';
import { matchBaseWeights } from '../hugging-face/load-weights.ts';
import { withoutFile } from './read-weights.ts';
import { loadReads, planReads } from './sharded-reading.ts';
import type { SourceTensor } from './source-tensor.ts';
import { concatenated } from './weight-edits.ts';

import '@tensorflow/tfjs-backend-cpu';

const size = fc.integer({ min: 1, max: 6 });
const tensors = fc.array(
  fc.record({ outputs: size, inputs: size, window: size, isTransposed: fc.boolean(), spansPods: fc.boolean() }),
  { minLength: 1, maxLength: 4 },
);

/** Tensors are named by their position. */
function connect(states: readonly StateLayout<HostTensor>[]) {
  const peersOf = (rank: number): Peers => ({
    rank,
    worldSize: states.length,
    send: (to, piece) => distribute(piece, states[to]!.tensors[Number(piece.name)]!, peersOf(to)),
  });
  return peersOf;
}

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

  it('read a tensor once that initializes a tied head, an embedding and their copies in a reference model', async () => {
    let valuesRead = 0;
    const data = Float32Array.of(1, 2, 3, 4, 5, 6);
    async function* chunks({ first, end } = { first: 0, end: 6 }) {
      valuesRead += end - first;
      yield data.subarray(first, end);
    }
    const embedding = { name: 'embed', keys: ['embed.weight'], layout: 'same', role: 'saved' } as const;
    const head = {
      ...embedding,
      name: 'head',
      keys: ['lm_head.weight'],
      tiedTo: 'embed.weight',
      layout: 'transposed',
    } as const;
    const weights = [embedding, head, { ...embedding, name: 'reference/embed', isReference: true }];
    const state = allocateState({
      tensors: weights.map(({ name }) => ({ name, shape: name === 'head' ? [2, 3] : [3, 2] })),
    });
    const file = [withoutFile({ name: 'embed.weight', shape: [3, 2], chunks })];
    const info = { weights, config: {}, source: undefined, adapterConfig: undefined, files: {} };
    const sources = matchBaseWeights(info, state, file);
    const reads = [0, 1].flatMap((index) => planReads([...sources.values()], { index, count: 2 }, 3));
    await loadReads(reads, { targets: state.tensors });
    assert.deepEqual(
      state.tensors.map((tensor) => tensor.data),
      [data, Float32Array.of(1, 3, 5, 2, 4, 6), data],
    );
    assert.equal(valuesRead, 6);
  });

  it('read each stored value once, about equally many each, and end with their shards', async () => {
    const [sizes, mosts] = [fc.integer({ min: 1, max: 5 }), fc.integer({ min: 1, max: 50 })];
    const property = fc.asyncProperty(tensors, sizes, sizes, mosts, async (specs, pods, ranksPerPod, most) => {
      const count = pods * ranksPerPod;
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
          tensors: sources.map((each, at) => ({
            ...each,
            shard: specs[at]!.spansPods ? { index, count } : { index: index % ranksPerPod, count: ranksPerPod },
          })),
        }),
      );
      const peersOf = connect(states);

      const share = stored.reduce((sum, { length }) => sum + length, 0) / count;
      for (const [index, state] of states.entries()) {
        const reads = planReads(sources, { index, count }, most);
        // A stored row has at most 36 values.
        assert.ok(reads.reduce((sum, { first, end }) => sum + end - first, 0) <= share + Math.max(most, 36));
        await loadReads(reads, { targets: state.tensors, peers: peersOf(index) });
      }

      for (const [at, { outputs, inputs, window, isTransposed, spansPods }] of specs.entries()) {
        assert.deepEqual(new Set(timesRead[at]), new Set([1]));
        const values = tf.tensor(stored[at]!, [outputs, inputs, window]);
        const expected = [...(isTransposed ? tf.transpose(values) : values).dataSync()];
        const held = states.map((state) => [...state.tensors[at]!.data]);
        assert.deepEqual(held.flat(), Array.from({ length: spansPods ? 1 : pods }, () => expected).flat());
      }
    });
    await fc.assert(property);
  });

  it('copy the bits of fused bfloat16 matrices to shards of either type, without reading floats', async () => {
    const [flag, count] = [fc.boolean(), fc.integer({ min: 1, max: 4 })];
    const property = fc.asyncProperty(size, size, flag, flag, count, size, async (...all) => {
      const [units, inputs, isTransposed, isBfloat16, count, most] = all;
      const bits = Uint16Array.from({ length: 2 * units * inputs }, (_, at) => 0x3f80 + at);
      const parts = [0, 1].map((part) => {
        const readBfloat16 = async (target: Uint16Array, first: number) => {
          assert.ok(first >= 0 && first + target.length <= units * inputs);
          target.set(bits.subarray(part * units * inputs + first).subarray(0, target.length));
        };
        return { name: '', shape: [units, inputs], chunks: Object.assign(() => assert.fail(), { readBfloat16 }) };
      });
      const whole = concatenated('0', [bits.length], parts);
      const source = { ...whole, ...(isTransposed && { transposed: { outputs: 2 * units, inputs } }) };
      const states = Array.from({ length: count }, (_, index) => {
        const spec = { name: '0', shape: source.shape, shard: { index, count } };
        return { tensors: [{ ...spec, data: new (isBfloat16 ? Uint16Array : Float32Array)(heldElements(spec)) }] };
      });
      for (const [index, { tensors: targets }] of states.entries())
        await loadReads(planReads([source], { index, count }, most), { targets, peers: connect(states)(index) });

      const storedAt = (at: number) => (isTransposed ? (at % (2 * units)) * inputs + Math.floor(at / (2 * units)) : at);
      const expected = Array.from(bits, (_, at) => (isBfloat16 ? bits[storedAt(at)] : 1 + storedAt(at) / 128));
      assert.deepEqual(
        states.flatMap(({ tensors }) => [...tensors[0]!.data]),
        expected,
      );
    });
    await fc.assert(property);
  });

  /** Loads one stored matrix as floats and quantized, and compares the shards with those of the whole matrix. */
  async function assertQuantized(
    format: Quantization,
    outputs: number,
    inputs: number,
    isTransposed: boolean,
    count: number,
    most?: number,
  ) {
    const shape = [inputs, outputs];
    const rows = new Float32Array(outputs * inputs).map((_, at) => ((at * 7919) % 1009) - 500);
    const matrix = new Float32Array(rows.length).map(
      (_, at) => rows[(at % outputs) * inputs + Math.floor(at / outputs)]!,
    );
    const stored = isTransposed ? { data: rows, transposed: { outputs, inputs } } : { data: matrix };
    const sources = [0, 1].map((at) => ({
      ...stored,
      name: String(at),
      shape,
      storedAs: '',
      quantizedAs: at === 1 ? { format, shape } : undefined,
    }));
    const shards = Array.from({ length: count }, (_, index) => ({ index, count }));
    const states = shards.map((shard) =>
      allocateState({
        tensors: [shape, [packedWords({ format, shape })]].map((each, at) => ({
          name: String(at),
          shape: each,
          shard,
        })),
      }),
    );
    const peersOf = connect(states);
    const progress: number[] = [];
    for (const shard of shards) {
      const targets = states[shard.index]!.tensors;
      await loadReads(planReads(sources, shard, most), { targets, peers: peersOf(shard.index) }, (done) =>
        progress.push(done),
      );
    }
    const bytesOf = ({ buffer, byteOffset, byteLength }: Float32Array) =>
      new Uint8Array(buffer, byteOffset, byteLength);
    for (const [at, expected] of [matrix, quantize({ format, shape }, rows)].entries())
      assert.ok(Buffer.concat(states.map(({ tensors }) => bytesOf(tensors[at]!.data))).equals(bytesOf(expected)));
    return progress;
  }

  it('quantize a matrix in parts to the words of the whole, in either layout', async () => {
    const [length, count] = [fc.integer({ min: 1, max: 200 }), fc.integer({ min: 1, max: 5 })];
    const property = fc.asyncProperty(
      fc.constantFrom(...quantizations),
      length,
      length,
      fc.boolean(),
      count,
      length,
      async (...all) => {
        await assertQuantized(...all);
      },
    );
    await fc.assert(property, { numRuns: 80 });
  });

  it('convert a large matrix on the thread pool, and report each read @integration', async () => {
    assert.deepEqual(await assertQuantized('nf4', 4100, 1030, true, 1), [0.5, 1]);
    assert.deepEqual(await assertQuantized('nf4', 4100, 1030, false, 3), [1]);
  }).timeout(60_000);
});
