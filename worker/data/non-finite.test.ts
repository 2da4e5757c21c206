import assert from 'node:assert/strict';
import type { Dataset } from '../program/define.ts';
import type { FeedSpec } from './batch.ts';
import { findNonFinite } from './non-finite.ts';
import { randomSplit } from './random-split.ts';

describe('findNonFinite', () => {
  const spec = { dtype: 'float32', classes: undefined } as const;
  const specs: FeedSpec[] = [
    { ...spec, part: 'x', name: 'size', shape: [4, 2] },
    { ...spec, part: 'y', name: 'y', shape: [4, 1] },
  ];
  const find = (dataset: Dataset, clock = () => 0) => findNonFinite('data', dataset, specs, clock);
  const zeros = (numSamples: number) => ({
    x: { size: new Float32Array(2 * numSamples) },
    y: new Float32Array(numSamples),
  });

  it('names the sample and the input, also as they were before a split', async () => {
    const dataset = { numSamples: 50, ...zeros(50) };
    assert.equal(await find(dataset), undefined);
    dataset.x.size[2 * 37 + 1] = Number.NaN;
    assert.equal(await find(dataset), 'sample 37 of data has NaN in x.size[1]');
    assert.equal(
      await find(randomSplit(dataset, [50])[0]),
      'sample 37 (before randomSplit) of data has NaN in x.size[1]',
    );
  });

  it('counts samples across batches', async () => {
    assert.equal(
      await find([zeros(3), { ...zeros(2), y: Float32Array.of(0, -Infinity) }]),
      'sample 4 of data has -Infinity in y',
    );
  });

  it('stops reading an endless dataset', async () => {
    let nowMs = 0;
    assert.equal(await find({ numSamples: 2 ** 50, getItem: () => zeros(1) }, () => (nowMs += 100)), undefined);
  });
});
