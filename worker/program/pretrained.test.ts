import assert from 'node:assert/strict';
import { exportsAdapter, type PretrainedInfo, type PretrainedSource } from './pretrained.ts';

const withLora = (source: PretrainedSource): PretrainedInfo => ({
  source,
  config: {},
  adapterConfig: {},
  weights: [],
  files: {},
});

describe('exportsAdapter', () => {
  it('keeps the adapter of a base model in a folder or in S3, and merges that of job:NAME', () => {
    for (const name of ['/checkpoints/models/default/first', 's3://bucket/models/default/first']) {
      assert.equal(exportsAdapter(withLora({ name })), true, name);
      assert.equal(exportsAdapter(withLora({ name, job: 'first' })), false, name);
    }
  });
});
