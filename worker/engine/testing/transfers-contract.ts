import assert from 'node:assert/strict';
import { EngineError } from '../../errors/engine-error.ts';
import { type EagerEngine } from '../engine.ts';
import type { Handle } from '../tensor.ts';

const sum = (numbers: readonly number[]) => numbers.reduce((a, b) => a + b, 0);

/** The part of `engineContract` that covers device-to-host copies. */
export function transfersContract(opened: () => EagerEngine): void {
  let engine: EagerEngine;
  before(() => {
    engine = opened();
  });

  const floats = (values: number[]) => engine.upload(Float32Array.from(values), [values.length], 'float32');
  const freeAll = (handles: readonly Handle[]) => {
    for (const handle of handles) engine.free(handle);
  };

  it('sends a slice the size of the target and rejects invalid slices', () => {
    const handle = floats(Array.from({ length: 100_000 }, (_, at) => at));
    const starts = [0, 16, 70_016, 99_999, 100_000];
    const target = new Float32Array(new SharedArrayBuffer(400_000)).fill(-1);
    const transfers = starts.map((from, at) => engine.send(handle, target.subarray(from, starts[at + 1]), from));
    for (const transfer of transfers) engine.transfers?.wait(transfer);
    assert.ok(target.every((value, at) => value === at));
    const wrong = [99_999, 100_001, -1, 2 ** 40].map((from) => () => engine.send(handle, new Float32Array(2), from));
    for (const send of wrong) assert.throws(send, EngineError);
    const integers = engine.upload(Int32Array.of(1), [1], 'int32');
    assert.throws(() => engine.send(integers, new Float32Array(1)), EngineError);
    freeAll([handle, integers]);
  });

  it('sends the values as of the call, even if the tensor is then modified or freed', () => {
    const lengths = [1000, 100_000, 7, 1_200_000, 1000, 100_000, 3];
    const offsets = lengths.map((_, at) => 16 + sum(lengths.slice(0, at)));
    const target = new Float32Array(new SharedArrayBuffer(4 * (16 + sum(lengths))));
    for (const order of [[6, 0, 3], [3, 6], [1]]) {
      target.fill(0);
      const transfers = lengths.map((length, at) => {
        const part = floats(Array.from({ length }, () => at + 1));
        const transfer = engine.send(part, target.subarray(offsets[at], offsets[at]! + length));
        engine.average(part, new Float32Array(length), 1);
        engine.free(part);
        engine.free(floats(Array.from({ length }, () => 9)));
        return transfer;
      });
      const isThere = (at: number) => {
        const part = target.subarray(offsets[at], offsets[at]! + lengths[at]!);
        const hasArrived = engine.transfers?.arrived(transfers[at]!) ?? true;
        return hasArrived && part.every((value) => value === at + 1);
      };
      for (const at of order) {
        engine.transfers?.wait(transfers[at]!);
        assert.ok(isThere(at), `part ${at} has not arrived`);
      }
      for (const transfer of transfers) engine.transfers?.wait(transfer);
      assert.ok(lengths.every((_, at) => isThere(at)));
    }
    assert.equal(target[15], 0);
  });
}

/** Eager engines update a variable that spans several buckets in slices. */
export function sliceUpdatesContract(open: () => Promise<EagerEngine>): void {
  it('updates a slice of a variable', async () => {
    const engine = await open();
    const filled = (value: number) => engine.upload(new Float32Array(5).fill(value), [5], 'float32');
    const [variable, velocity] = [filled(1), filled(0)];
    const step = { kind: 'momentum', learningRate: 1, momentum: 1, nesterov: false } as const;
    engine.update(variable, [velocity], Float32Array.of(3, 4), 1, step, 3);
    engine.update(variable, [velocity], Float32Array.of(1, 2), 1, step, 1);
    engine.average(velocity, Float32Array.of(2), 2);
    assert.deepEqual([...engine.read(variable)], [1, 0, -1, -2, -3]);
    assert.deepEqual([...engine.read(velocity)], [4, 1, 2, 3, 4]);
    for (const handle of [variable, velocity]) engine.free(handle);
  });
}
