import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { replicaDigest } from './digest.ts';
import { encodeCheckpoint } from './format.ts';
import type { TrainingState } from './state.ts';
import { decodeState } from './testing/decode-state.ts';
import { digestState } from './testing/digest-state.ts';

const state = (step: number, seed = 1): TrainingState => ({
  step,
  tensors: [
    { name: 'conv/kernel', shape: [3, 5], data: Float32Array.from({ length: 15 }, (_, i) => i * seed + step) },
    { name: 'conv/bias', shape: [0], data: new Float32Array() },
    { name: 'conv/kernel/momentum', shape: [3, 5], data: new Float32Array(15).fill(seed) },
    { name: 'scale', shape: [], data: Float32Array.of(seed / 3) },
  ],
});
const expected = state(0);

async function encode(of: TrainingState): Promise<Buffer> {
  const { tensors } = await digestState(of);
  return Buffer.concat(encodeCheckpoint('job-a', of, tensors));
}

describe('checkpoint format', () => {
  it('round-trips any state bit for bit', async () => {
    const tensor = fc
      .tuple(fc.string({ minLength: 1, unit: 'binary' }), fc.float32Array({ maxLength: 70 }))
      .map(([name, data]) => ({ name, shape: [data.length], data }));
    await fc.assert(
      fc.asyncProperty(
        fc.uniqueArray(tensor, { maxLength: 5, selector: ({ name }) => name }),
        fc.nat(100),
        async (tensors, step) => {
          const before = { step, tensors };
          const read = await decodeState(await encode(before), before);
          assert.ok(read.ok, read.ok ? '' : read.reason);
          assert.deepEqual(await digestState(read.value), await digestState(before));
        },
      ),
      { numRuns: 50 },
    );
  });

  it('detects a flipped bit at any position', async () => {
    const bytes = await encode(state(7));
    for (let at = 0; at < bytes.length; at += 1) {
      const flipped = Buffer.from(bytes);
      flipped[at]! ^= 1 << (at % 8);
      const read = await decodeState(flipped, expected);
      assert.equal(read.ok, false, `byte ${at} of ${bytes.length}`);
    }
  });

  it('detects truncation at any position, and trailing bytes', async () => {
    const bytes = await encode(state(7));
    for (let length = 0; length < bytes.length; length += 1) {
      assert.equal((await decodeState(bytes.subarray(0, length), expected)).ok, false, `cut at ${length}`);
    }
    assert.equal((await decodeState(Buffer.concat([bytes, Buffer.alloc(1)]), expected)).ok, false);
  });

  it('rejects arbitrary bytes with a reason', async () => {
    const arbitrary = fc.oneof(
      fc.uint8Array({ maxLength: 300 }),
      fc
        .uint8Array({ maxLength: 300 })
        .map((rest) => Buffer.concat([Buffer.from('\x60\0\0\0\0\0\0\0{"__metadata__":{"sha256":"'), rest])),
    );
    await fc.assert(
      fc.asyncProperty(arbitrary, async (bytes) => {
        const read = await decodeState(bytes, expected);
        assert.ok(!read.ok && read.reason.length > 0);
      }),
    );
  });

  it('explains each defect', async () => {
    const bytes = await encode(state(7));
    const reason = async (of: Uint8Array, wants = expected) => {
      const read = await decodeState(of, wants);
      return read.ok ? 'fine' : read.reason;
    };
    assert.equal(await reason(bytes), 'fine');
    assert.equal(await reason(bytes.subarray(0, bytes.length - 40)), 'truncated in tensor conv/kernel/momentum');
    const flipped = Buffer.from(bytes);
    flipped[flipped.length - 2]! ^= 4;
    assert.equal(await reason(flipped), 'checksum mismatch in tensor scale');
    const other = { ...state(0), tensors: [{ name: 'conv/kernel', shape: [2, 5], data: new Float32Array(10) }] };
    assert.match(await reason(bytes, other), /conv\/kernel is \[3, 5\] there and \[2, 5\] here/);
  });
});

describe('digestState', () => {
  it('hashes variables into `weights`, and also the step and optimizer slots into `state`', async () => {
    const base = await digestState(state(4));
    const slot = state(4);
    slot.tensors[2]!.data[3] = 9;
    const weight = state(4);
    weight.tensors[3]!.data[0] = -0;
    assert.equal((await digestState(slot)).weights, base.weights);
    assert.notEqual((await digestState(slot)).state, base.state);
    assert.notEqual((await digestState(weight)).weights, base.weights);
    const replicas = await Array.fromAsync([state(4), state(4), slot, weight, { ...state(4), step: 5 }], replicaDigest);
    assert.deepEqual([replicas[0], new Set(replicas).size], [replicas[1], 4]);
    assert.notEqual((await digestState({ ...state(4), step: 5 })).state, base.state);
  });
});
