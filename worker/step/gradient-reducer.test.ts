import assert from 'node:assert/strict';
import type { AllReducePlan, Order } from '../communication/types.ts';
import type { DeviceAllReduce, Engine } from '../engine/engine.ts';
import type { Handle } from '../engine/tensor.ts';
import { DeviceReducer, HostReducer } from './gradient-reducer.ts';

describe('HostReducer', () => {
  it('synchronizes with a compiling engine before each timestamp, and releases the marks', () => {
    const marks: number[] = [];
    const engine = { compiler: {}, mark: () => marks.push(0), clearMarks: () => marks.splice(0) };
    const { clock } = new HostReducer(engine as unknown as Engine, {} as never);
    assert.ok(clock.between(clock.now(), clock.now()) >= 0);
    assert.equal(marks.length, 2);
    clock.clear();
    assert.equal(marks.length, 0);
  });
});

const mebi = 2 ** 20;
/** Two ranks and a link that all-reduces 2²⁰ float32 values per second. */
const allReduceTimes = [
  { bytes: 0, seconds: 0 },
  { bytes: 4 * mebi, seconds: 1 },
];
const constants = {
  alphaSeconds: 0,
  betaSecondsPerByte: 0,
  gammaSecondsPerByte: 0,
  overheadSeconds: 0,
  allReduceTimes,
};

/**
 * What the last of `passes` backward passes submits and launches, in 2²⁰ elements. Bucket 1 is ready first. Bucket 0
 * follows 2 s later on this rank, and 4 s later on the other.
 */
function lastPass(passes: number, settings: Partial<AllReducePlan> = {}, orders: Record<number, Order> = {}): string[] {
  const parts = [{ variable: 0, first: 0, offset: 0, length: 0 }];
  const buckets = [mebi, 8 * mebi].map((elements, id) => {
    return { id, layer: id + 1, elements, parts, collective: 'nccl' as const, reason: '' };
  });
  const plan: AllReducePlan = { worldSize: 2, ranksPerHost: 1, order: 'Priority', chunkBytes: 0, buckets, ...settings };
  let [seconds, log] = [0, [] as string[]];
  let sums: Float32Array = new Float32Array();
  const allReduce: Partial<DeviceAllReduce> = {
    start: ({ bucket, first, elements }) => void log.push(`${bucket}: ${first / mebi}–${(first + elements) / mebi}`),
    startFromHost: (_, own) => void (sums = own.map((value) => value + 2 * value)),
    awaitOnHost: () => sums,
    check: () => {},
  };
  const clock = { mark: () => seconds, between: (from: number, to: number) => 1000 * (to - from), clearMarks() {} };
  const reducer = new DeviceReducer(clock, allReduce as DeviceAllReduce, buckets, { plan, constants });
  for (let pass = 0; pass < passes; pass++) {
    log = [];
    if (orders[pass] !== undefined) reducer.setOrder(orders[pass]!);
    for (const { id, elements } of buckets.toReversed()) {
      seconds += 2;
      log.push(`submit ${id}`);
      reducer.markReady({ bucket: id, first: 0, offset: 0, length: elements }, {} as Handle);
      reducer.submit(id);
    }
  }
  return log;
}

describe('DeviceReducer', () => {
  const asReady = ['submit 1', '1: 0–8', 'submit 0', '0: 0–1'];

  it('launches whole buckets until it has timed the backward pass', () => {
    assert.deepEqual(lastPass(6), asReady);
  });

  it('then cuts a bucket where a more urgent one is ready on the average rank, and holds back the rest', () => {
    for (const passes of [7, 9])
      assert.deepEqual(lastPass(passes), ['submit 1', '1: 0–3', 'submit 0', '0: 0–1', '1: 3–8']);
  });

  it('keeps the order of submission with FIFO, and if the update needs all gradients', () => {
    assert.deepEqual(lastPass(9, { order: 'FIFO' }), asReady);
    assert.deepEqual(lastPass(9, { awaitsAll: true }), asReady);
  });

  it('sets the planned order aside for a trial, and takes it up again', () => {
    assert.deepEqual(lastPass(9, {}, { 7: 'FIFO' }), asReady);
    assert.deepEqual(lastPass(10, {}, { 7: 'FIFO', 9: 'Priority' }), lastPass(10));
  });

  it('launches the same fixed chunks before and after planning', () => {
    const fixed = { fixedChunkBytes: 16 * mebi };
    assert.deepEqual(lastPass(1, fixed), ['submit 1', '1: 0–4', '1: 4–8', 'submit 0', '0: 0–1']);
    assert.deepEqual(lastPass(7, fixed), ['submit 1', '1: 0–4', 'submit 0', '0: 0–1', '1: 4–8']);
  });
});
