import assert from 'node:assert/strict';
import { Worker } from 'node:worker_threads';
import * as fc from 'fast-check';
import { type Addon, type Context, isAddonError } from '../install/addon-api.ts';
import type { Handle } from '../tensor.ts';
import { installedAddon } from '../testing/native-setup.ts';
import { sessionConfig } from './session-config.ts';
import { UpdateRequest } from './update-request.ts';

const float32 = 1;

describe('native addon @native', () => {
  let addon: Addon;
  let context: Context;

  before(function () {
    addon = installedAddon(this);
  });
  beforeEach(() => {
    context = addon.createContext(sessionConfig(1), 1);
  });
  afterEach(() => addon?.destroyContext(context));

  const floats = (...values: number[]) => addon.create(context, float32, [values.length], Float32Array.from(values));
  const valuesOf = (tensor: number) => {
    const values = new Float32Array(addon.bytes(context, tensor) / 4);
    addon.read(context, tensor, values);
    return [...values];
  };

  it('reuses the buffer of consumed inputs only', () => {
    const x = floats(-1, 2);
    const address = addon.address(context, x);
    const [copy] = addon.execute(context, 'Relu', [], [x], [false], 1) as [number];
    assert.notEqual(addon.address(context, copy), address);
    assert.deepEqual(valuesOf(x), [-1, 2]);
    const [reused, , source] = addon.execute(context, 'Relu', [], [x], [true], 1) as [number, number, number];
    assert.equal(addon.address(context, reused), address);
    assert.equal(source, 0);
    assert.deepEqual(valuesOf(reused), [0, 2]);
    assert.throws(() => addon.read(context, x, new Float32Array(2)), isAddonError);
  });

  it('copies slices instead of aliasing them', () => {
    const x = floats(1, 2, 3, 4);
    const [begin, size] = [[2], [2]].map((list) => addon.create(context, 3, [1], Int32Array.from(list)));
    const [part] = addon.execute(context, 'Slice', [], [x, begin!, size!], [], 1) as [number];
    const request = new UpdateRequest();
    const sum = request.set(
      { ref: x } as Handle,
      [],
      new Float32Array(4).fill(1),
      1,
      { kind: 'sgd', learningRate: 1 },
      0,
    );
    addon.update(context, request.numbers, sum);
    assert.deepEqual(valuesOf(x), [0, 1, 2, 3]);
    assert.deepEqual(valuesOf(part), [3, 4]);
  });

  it('shares the memory of an alias', () => {
    const x = floats(1, 2, 3, 4);
    const matrix = addon.alias(context, x, [2, 2]);
    assert.equal(addon.address(context, matrix), addon.address(context, x));
    addon.delete(context, x);
    assert.deepEqual(valuesOf(matrix), [1, 2, 3, 4]);
  });

  it('copies to and from shared memory', () => {
    const x = floats(1, 2);
    const shared = new Float32Array(new SharedArrayBuffer(16), 8);
    addon.read(context, x, shared);
    assert.deepEqual([...shared], [1, 2]);
    shared.set([3, 4]);
    assert.deepEqual(valuesOf(addon.create(context, float32, [2], shared)), [3, 4]);
  });

  it('rejects sends that are out of bounds or not float32', () => {
    const x = floats(1, 2, 3);
    const into = new Float32Array(2);
    addon.send(context, x, 1, into);
    assert.deepEqual([...into], [2, 3]);
    for (const wrong of [2, 3, 4, -1, 0.5, Number.NaN, 2 ** 52, -(2 ** 52), 2 ** 53, Infinity]) {
      assert.throws(() => addon.send(context, x, wrong, into), isAddonError, `first ${wrong}`);
      assert.throws(() => addon.send(context, wrong < 5 ? 1000 : wrong, 0, into), isAddonError, `tensor ${wrong}`);
    }
    const integers = addon.create(context, 3, [2], Int32Array.of(1, 2));
    assert.throws(() => addon.send(context, integers, 0, into), /floats/);
    assert.throws(() => addon.send(context, x, 0, new Int32Array(2) as never), /floats/);
    assert.deepEqual([...into], [2, 3]);
    addon.send(context, x, 3, new Float32Array());
  });

  it('reports the op and status of a TensorFlow error', () => {
    const x = floats(1, 2);
    assert.throws(
      () => addon.execute(context, 'MatMul', [], [x, x], [], 1),
      (error: unknown) => isAddonError(error) && error.code === 'INVALID_ARGUMENT' && error.op === 'MatMul',
    );
  });

  it('releases everything with its context', () => {
    const other = addon.createContext(new Uint8Array(), 1);
    addon.create(other, float32, [1], new Float32Array(1));
    assert.equal(addon.count(other), 1);
    addon.destroyContext(other);
    assert.throws(() => addon.count(other), /destroyed/);
    assert.throws(() => addon.createContext(Uint8Array.of(255, 255, 255), 1), isAddonError);
  });

  it('rejects tensors from another context', () => {
    const other = addon.createContext(new Uint8Array(), 1);
    for (let i = 0; i < 5; i++) floats(i);
    assert.throws(() => addon.read(other, 5, new Float32Array(1)), /no tensor 5/);
    addon.destroyContext(other);
  });

  it('runs in concurrent worker threads and shuts down with them', async () => {
    const module = new URL('./open.ts', import.meta.url).href;
    const code = `
      const { parentPort } = require('node:worker_threads');
      import(${JSON.stringify(module)}).then(({ openNativeEngine }) => {
        const engine = openNativeEngine();
        const x = engine.upload(Float32Array.of(-1, 2), [2], 'float32');
        const node = { kernel: 'Relu', inputs: { x: 0 }, attrs: {}, outputs: [] };
        let sum = 0;
        for (let i = 0; i < 1000; i++) {
          const [y] = engine.run(node, { x });
          sum += engine.read(y)[1];
          engine.free(y);
        }
        parentPort.postMessage(sum);
      });`;
    const workers = [1, 2, 3].map(() => new Worker(code, { eval: true }));
    const sums = await Promise.all(
      workers.map(
        (worker) =>
          new Promise((resolve, reject) => {
            worker.once('message', resolve);
            worker.once('error', reject);
          }),
      ),
    );
    assert.deepEqual(sums, [2000, 2000, 2000]);
    await Promise.all(workers.map((worker) => worker.terminate()));
  });

  it('throws on invalid arguments and stays usable', () => {
    const anything = fc.oneof(
      fc.integer({ min: -3, max: 12 }),
      fc.double(),
      fc.constantFrom(
        2 ** 40,
        2 ** 53,
        undefined,
        null,
        true,
        'Relu',
        'AddV2',
        'MatMul',
        'Reshape',
        'T',
        '',
        {},
        () => 0,
      ),
      fc.array(fc.integer({ min: -2, max: 9 }), { maxLength: 4 }),
      fc.array(fc.boolean(), { maxLength: 3 }),
      fc.constantFrom(['T', 't', 1], ['T', 't', 99], ['N', 'i', 2], ['T', 'x', 1], ['transpose_a', 'b', true], ['T']),
      fc.constantFrom(
        new Float32Array(4),
        new Int32Array(2),
        new Float64Array(1),
        new Uint8Array(),
        new DataView(new ArrayBuffer(4)),
      ),
    );
    const functions = Object.keys(addon).filter((name) => name !== 'createContext' && name !== 'destroyContext');
    const call = fc.tuple(fc.constantFrom(...functions), fc.array(anything, { maxLength: 6 }), fc.boolean());
    fc.assert(
      fc.property(fc.array(call, { maxLength: 20 }), (calls) => {
        floats(1, 2, 3, 4);
        for (const [name, given, withContext] of calls) {
          try {
            (addon as unknown as Record<string, (...all: unknown[]) => unknown>)[name]!(
              ...(withContext ? [context, ...given] : given),
            );
          } catch (error) {
            assert.ok(isAddonError(error), `${name} threw ${String(error)}`);
          }
        }
      }),
      { numRuns: 300, seed: 4 },
    );
    assert.deepEqual(valuesOf(floats(7)), [7]);
  });
});
