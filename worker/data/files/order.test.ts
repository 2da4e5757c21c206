import assert from 'node:assert/strict';
import { splitBatch } from '@hayate/crds/world-size.ts';
import * as fc from 'fast-check';
import { BlockLayout, type SampleAddress, streamCount, trainingOrder, validationOrder } from './order.ts';

const layouts = fc.array(fc.integer({ min: 1, max: 20 }), { minLength: 1 }).map((counts) => new BlockLayout(counts));
const worldSizes = fc.integer({ min: 1, max: 20 });
const range = (length: number) => Array.from({ length }, (_, at) => at);
const indexIn = (layout: BlockLayout, { block, offset }: SampleAddress) => layout.start(block) + offset;

/** What the ranks read for `length` positions, without the padding. Each step has `extra` samples more than ranks. */
function globalStream(
  layout: BlockLayout,
  worldSize: number,
  startSample: number,
  length: number,
  extra = 0,
): number[] {
  const globalBatchSize = worldSize + extra;
  const { batchSize } = splitBatch(globalBatchSize, worldSize);
  const shard = { worldSize, globalBatchSize, seed: 3, startSample };
  const ranks = range(worldSize).map((rank) => trainingOrder(layout, { ...shard, rank }));
  const steps = range(Math.ceil(length / globalBatchSize)).flatMap(() => {
    const places = ranks.flatMap((order) => range(batchSize).map(() => order.next().value!));
    return places.slice(0, globalBatchSize).sort((a, b) => a.position - b.position);
  });
  return steps.slice(0, length).map((address) => indexIn(layout, address));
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

  it('resumes at any sample, with any world size and batch size', () => {
    fc.assert(
      fc.property(layouts, worldSizes, fc.nat(200), fc.nat(30), (layout, worldSize, start, extra) => {
        const before = globalStream(layout, 1, 0, start + 50);
        assert.deepEqual(globalStream(layout, worldSize, start, 50, extra), before.slice(start));
      }),
    );
  });

  it('lets a rank read at most two streams after a job has shrunk from 32 to 24 ranks', () => {
    const dataStreams = streamCount({ dataStreams: streamCount({}, 32) }, 24);
    for (const rank of range(24)) {
      const shard = { rank, worldSize: 24, globalBatchSize: 288, dataStreams, seed: 1, startSample: 256 };
      const read = trainingOrder(new BlockLayout(Array(96).fill(1000)), shard).take(1200);
      assert.ok(new Set(read.map(({ stream }) => stream)).size <= 2);
    }
  });

  it('differs between epochs', () => {
    const layout = new BlockLayout([50]);
    assert.notDeepEqual(globalStream(layout, 1, 0, 50), globalStream(layout, 1, 50, 50));
  });
});
