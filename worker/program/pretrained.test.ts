import assert from 'node:assert/strict';
import { exportsAdapter, type PretrainedInfo, type PretrainedSource, withNewWeights } from './pretrained.ts';

const withLora = (source: PretrainedSource): PretrainedInfo => ({
  source,
  config: {},
  adapterConfig: {},
  weights: [{ name: 'norm/gamma', keys: ['norm.weight'], layout: 'same', role: 'backbone', origin: 'base' }],
  files: {},
});

describe('exportsAdapter', () => {
  it('keeps the adapter of a base model in a folder, in S3 or of an earlier job', () => {
    for (const name of ['/checkpoints/models/default/first', 's3://bucket/models/default/first']) {
      assert.equal(exportsAdapter(withLora({ name })), true, name);
      assert.equal(exportsAdapter(withLora({ name, job: 'first' })), true, name);
    }
  });

  it('merges an adapter whose frozen weights are not those of its source', () => {
    assert.equal(exportsAdapter(withNewWeights(withLora({ name: '/models/base' }))), false);
  });
});
