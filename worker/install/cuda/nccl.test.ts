import assert from 'node:assert/strict';
import { describeNccl } from './nccl.ts';

describe('describeNccl', () => {
  it('reports the version and multi-GPU support', () => {
    assert.equal(describeNccl({ version: 23_203 }), '2.32.3, supports multi-GPU training');
  });

  it('reports the minimum version for GPU sharing', () => {
    assert.equal(
      describeNccl({ version: 22_907 }),
      '2.29.7, supports multi-GPU training; GPU sharing needs 2.30.0 or newer',
    );
  });

  it('explains why NCCL is unavailable and how to install it', () => {
    assert.match(
      describeNccl({ problem: 'no such file' }),
      /multi-GPU training is unavailable: no such file; run npx hayate install gpu/,
    );
  });
});
