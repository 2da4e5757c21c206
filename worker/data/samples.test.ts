import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { Batch } from '../program/define.ts';
import { batchesOfSamples } from './samples.ts';

/** Samples whose values identify their index. */
const data = (numSamples: number) => ({
  numSamples,
  x: Float32Array.from({ length: 2 * numSamples }, (_, at) => at),
  y: { label: Int32Array.from({ length: numSamples }, (_, at) => at) },
});

const take = async (batches: AsyncIterator<Batch>, count: number): Promise<Batch[]> => {
  const taken: Batch[] = [];
  while (taken.length < count) taken.push((await batches.next()).value);
  return taken;
};

describe('in-memory samples', () => {
  it('form the same global batches for any world size and after a restart, and occur once per epoch', async () => {
    const cases = fc.record({
      numSamples: fc.integer({ min: 1, max: 40 }),
      worldSize: fc.integer({ min: 1, max: 4 }),
      batchSize: fc.integer({ min: 1, max: 9 }),
      seed: fc.nat(),
      startStep: fc.nat(5),
    });
    await fc.assert(
      fc.asyncProperty(cases, async ({ numSamples, worldSize, batchSize, seed, startStep }) => {
        const steps = Math.ceil((3 * numSamples) / (worldSize * batchSize)) + startStep;
        const labels = async (rank: number, ranks: number, size: number, start: number): Promise<number[][]> =>
          (
            await take(
              batchesOfSamples(data(numSamples), {
                rank,
                worldSize: ranks,
                batchSize: size,
                seed,
                startSample: start * ranks * size,
              }),
              steps - start,
            )
          ).map(({ x, y }) => {
            const { label } = y as { label: Int32Array };
            assert.deepEqual(
              [...(x as Float32Array)],
              [...label].flatMap((at) => [2 * at, 2 * at + 1]),
            );
            return [...label];
          });
        const full = await labels(0, 1, worldSize * batchSize, 0);
        const ranks = await Promise.all(
          Array.from({ length: worldSize }, (_, rank) => labels(rank, worldSize, batchSize, startStep)),
        );
        assert.deepEqual(
          full.slice(startStep),
          full.slice(startStep).map((_, step) => ranks.flatMap((of) => of[step])),
        );
        const firstPass = full.flat().slice(0, numSamples);
        assert.deepEqual(
          firstPass.toSorted((a, b) => a - b),
          Array.from({ length: numSamples }, (_, at) => at),
        );
      }),
      { numRuns: 100 },
    );
  });

  it('get fresh random numbers each epoch, independent of the world size and of restarts', async () => {
    const getItem = (index: number, random: () => number) => ({ x: Float32Array.of(index, random(), random()) });
    const from = (rank: number, worldSize: number, batchSize: number, startStep: number) =>
      batchesOfSamples(
        { numSamples: 4, getItem },
        { rank, worldSize, batchSize, seed: 3, startSample: startStep * worldSize * batchSize },
      );
    const numbers = (batches: readonly Batch[]) => batches.flatMap(({ x }) => [...(x as Float32Array)]);
    const full = numbers(await take(from(0, 1, 4, 0), 3));
    const drawn = full.filter((_, at) => at % 3 !== 0);
    assert.equal(new Set(drawn).size, 24);
    const parts = await Promise.all([0, 1].map(async (rank) => numbers(await take(from(rank, 2, 2, 1), 1))));
    assert.deepEqual(parts.flat(), full.slice(12, 24));
  });

  it('are rejected with advice if a named target is a plain number', async () => {
    const context = { rank: 0, worldSize: 1, batchSize: 2, seed: 1, startSample: 0 };
    const withLabel = (label: unknown) => ({
      numSamples: 2,
      getItem: () => ({ x: Float32Array.of(1), y: { label: label as Int32Array } }),
    });
    await assert.rejects(batchesOfSamples(withLabel(2), context).next(), /write Int32Array\.of\(value\) for a class/);
    const { value } = await batchesOfSamples(withLabel(Int32Array.of(2)), context).next();
    assert.deepEqual(value?.y, { label: Int32Array.of(2, 2) });
  });

  it('are rejected if array lengths are not multiples of numSamples, listing all such arrays', async () => {
    const context = { rank: 0, worldSize: 1, batchSize: 2, seed: 1, startStep: 0, startSample: 0 };
    const uneven = { numSamples: 4, x: new Float32Array(8), y: { a: new Int32Array(3), b: new Int32Array(5) } };
    await assert.rejects(
      batchesOfSamples(uneven, context).next(),
      /4 samples, but y\.a has 3 numbers, y\.b has 5 numbers/,
    );
    await assert.rejects(
      batchesOfSamples({ numSamples: 0, x: new Float32Array(8) }, context).next(),
      /data declares 0 samples/,
    );
  });
});
