import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { treeSum } from '../../../test/bench/allreduce/reference.ts';
import { candidates } from '../schedule/choose.ts';
import { type DeviceShape, type DeviceStep, deviceSteps } from './steps.ts';

/** Runs the steps of all ranks on the host. Messages between two ranks arrive in the order in which they were sent. */
function run(shapeOf: (rank: number) => DeviceShape, localGradients: readonly Float32Array[]): Float32Array[] {
  const buckets = localGradients.map((localGradient) => localGradient.slice());
  const received = buckets.map((_, rank) => new Float32Array(shapeOf(rank).receiveElements));
  const underway = buckets.map(() => buckets.map((): Float32Array[] => []));
  const queue = (from: number, to: number) => underway[from]?.[to] as Float32Array[];
  const waiting = buckets.map((_, rank) => deviceSteps(shapeOf(rank)));
  const hasSent = buckets.map(() => false);
  const advance = (rank: number, step: DeviceStep): boolean => {
    const bucket = buckets[rank] as Float32Array;
    const buffer = received[rank] as Float32Array;
    if (step.kind === 'add') {
      add(step, bucket, buffer);
      return true;
    }
    const messages = (kind: string) => step.messages.filter((message) => message.kind === kind);
    const viewOf = ({ place, offset, length }: (typeof step.messages)[number]) => {
      const memory = place === 'bucket' ? bucket : buffer;
      assert.ok(offset + length <= memory.length, `${offset} + ${length} of ${memory.length} elements`);
      return memory.subarray(offset, offset + length);
    };
    if (!hasSent[rank]) for (const sent of messages('send')) queue(rank, sent.peer).push(viewOf(sent).slice());
    hasSent[rank] = true;
    if (messages('receive').some(({ peer }) => queue(peer, rank).length === 0)) return false;
    for (const expected of messages('receive')) {
      const arrived = queue(expected.peer, rank).shift();
      assert.equal(arrived?.length, expected.length);
      viewOf(expected).set(arrived);
    }
    hasSent[rank] = false;
    return true;
  };
  while (waiting.some((steps) => steps.length > 0)) {
    const moved = waiting.map((steps, rank) => steps[0] !== undefined && advance(rank, steps[0]) && steps.shift());
    assert.ok(moved.some((step) => step !== false) || hasSent.some(Boolean), 'deadlock');
  }
  return buckets;
}

function add(step: Extract<DeviceStep, { kind: 'add' }>, bucket: Float32Array, buffer: Float32Array): void {
  const own = bucket.subarray(step.offset, step.offset + step.length);
  const parts = Array.from({ length: step.others }, (_, at) =>
    buffer.subarray(at * step.stride, at * step.stride + step.length),
  );
  parts.splice(step.before, 0, own.slice());
  own.set(treeSum(parts));
}

describe('deviceSteps', () => {
  it('reduces in tree order on every rank, for any collective, size and host count', () => {
    const worlds = fc.record({
      choice: fc.nat(2),
      hosts: fc.integer({ min: 1, max: 5 }),
      ranksPerHost: fc.integer({ min: 1, max: 5 }),
      elements: fc.integer({ min: 0, max: 700 }),
      rounds: fc.integer({ min: 1, max: 4 }),
      seed: fc.integer(),
    });
    fc.assert(
      fc.property(worlds, ({ choice, hosts, ranksPerHost, elements, rounds, seed }) => {
        const worldSize = hosts * ranksPerHost;
        const possible = candidates(worldSize);
        const collective = possible[choice % possible.length]!;
        const receiveElements = 16 * worldSize * rounds;
        const shapeOf = (rank: number) => ({ collective, elements, receiveElements, rank, worldSize, ranksPerHost });
        const localGradients = Array.from({ length: worldSize }, (_, rank) =>
          Float32Array.from({ length: elements }, (_, at) => Math.sin(seed + 7919 * rank + at) * 10 ** (at % 7)),
        );
        const expected = treeSum(localGradients);
        for (const bucket of run(shapeOf, localGradients)) assert.deepEqual(bucket, expected);
      }),
      { numRuns: 300 },
    );
  });

  it('cuts inter-host traffic by reducing within hosts first', () => {
    const sentBetweenHosts = (ranksPerHost: number) => {
      const shape = {
        collective: 'two-shot',
        elements: 6400,
        receiveElements: 6400,
        worldSize: 8,
        ranksPerHost,
      } as const;
      return deviceSteps({ ...shape, rank: 0 })
        .flatMap((step) => (step.kind === 'transfer' ? step.messages : []))
        .filter(({ kind, peer }) => kind === 'send' && peer >= 4)
        .reduce((sum, { length }) => sum + length, 0);
    };
    assert.equal(sentBetweenHosts(1), 6400);
    assert.equal(sentBetweenHosts(4), 1600);
  });

  it('requires a receive buffer of 16 elements per rank', () => {
    const shape = { collective: 'two-shot', elements: 1, rank: 0, worldSize: 4, ranksPerHost: 1 } as const;
    assert.throws(
      () => deviceSteps({ ...shape, receiveElements: 63 }),
      /63 elements are too small a receive buffer for 4 ranks/,
    );
  });
});
