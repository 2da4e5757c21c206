import assert from 'node:assert/strict';
import type { DeviceMemory } from '../engine/engine.ts';
import { referenceEngine } from '../engine/testing/reference-engine.ts';
import type { Graph } from '../graph/graph.ts';
import { Ledger } from '../memory/ledger.ts';
import { Deviations } from './deviations.ts';

const gib = 2 ** 30;
const graph: Graph = {
  values: [0, 1].map((id) => ({ id, shape: [1], dtype: 'float32', bytes: 4 })),
  nodes: [],
  variables: [],
  constants: [],
  randomInputs: [],
  feeds: [{ part: 'x', name: 'x', value: 0 }],
  outputs: [],
  layerCount: 1,
};
const device = (peak: number): DeviceMemory => ({ inUse: 0, peak, limit: 80 * gib, largest: 0, reserved: 0, free: 0 });
const quiet = { peakBytes: gib, device: undefined };

describe('Deviations', () => {
  const of = async (bytes: number) => new Deviations(graph, bytes, new Ledger(referenceEngine()));

  it('do not warn if memory matches the plan or the device uses slightly more', async () => {
    const deviations = await of(gib);
    assert.equal(deviations.warning(quiet), undefined);
    assert.equal(deviations.warning({ ...quiet, device: device(gib + 100 * 2 ** 20) }), undefined);
    const small = await of(2 ** 20);
    assert.equal(small.warning({ ...quiet, peakBytes: 2 ** 20, device: device(60 * 2 ** 20) }), undefined);
  });

  it('warn once, with both figures, if the device exceeds the plan by more than 10 %', async () => {
    const deviations = await of(gib);
    const more = { ...quiet, device: device(1.5 * gib) };
    assert.match(
      deviations.warning(more) ?? '',
      /allocator held 1610612736 bytes at its peak, 50 % more than the plan's 1073741824/,
    );
    assert.equal(deviations.warning(more), undefined);
  });

  it('warn about each kind independently', async () => {
    const deviations = await of(gib);
    assert.match(
      deviations.warning({ ...quiet, device: device(2 * gib), peakBytes: gib + 1 }) ?? '',
      /^memory: a peak of 1073741825 bytes, but the plan predicts 1073741824; memory: the device's allocator/,
    );
  });
});
