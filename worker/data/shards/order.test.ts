import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { BlockLayout, type SampleAddress, trainingOrder, validationOrder } from './order.ts';

const layouts = fc.array(fc.integer({ min: 1, max: 20 }), { minLength: 1 }).map((counts) => new BlockLayout(counts));
const worldSizes = fc.integer({ min: 1, max: 20 });
const range = (length: number) => Array.from({ length }, (_, at) => at);
const indexIn = (layout: BlockLayout, { block, offset }: SampleAddress) => layout.start(block) + offset;

function globalStream(layout: BlockLayout, worldSize: number, startSample: number, length: number): number[] {
  const ranks = range(worldSize).map((rank) => trainingOrder(layout, { rank, worldSize, seed: 3, startSample }));
  return range(length).map((at) => indexIn(layout, ranks[at % worldSize]?.next().value as SampleAddress));
}

describe('The order of a sharded dataset', () => {
  it('has every sample once per epoch and once in validation, for any blocks and world size', () => {
    fc.assert(
      fc.property(layouts, worldSizes, fc.nat(1e9), (layout, worldSize, epoch) => {
        const { numSamples } = layout;
        const training = globalStream(layout, worldSize, epoch * numSamples, numSamples);
        assert.deepEqual(
          training.sort((a, b) => a - b),
          range(numSamples),
        );
        const validation = range(worldSize).flatMap((rank) => [...validationOrder(layout, { rank, worldSize })]);
        assert.deepEqual(
          validation.map((address) => indexIn(layout, address)),
          range(numSamples),
        );
      }),
    );
  });

  it('resumes at any sample, also between 1, 2, 4 and 8 ranks', () => {
    fc.assert(
      fc.property(layouts, worldSizes, fc.nat(200), (layout, worldSize, start) => {
        const before = globalStream(layout, 8 % worldSize === 0 ? 1 : worldSize, 0, start + 50);
        assert.deepEqual(globalStream(layout, worldSize, start, 50), before.slice(start));
      }),
    );
  });

  it('differs between epochs', () => {
    const layout = new BlockLayout([50]);
    assert.notDeepEqual(globalStream(layout, 1, 0, 50), globalStream(layout, 1, 50, 50));
  });
});
