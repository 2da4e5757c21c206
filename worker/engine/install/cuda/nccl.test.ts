import assert from 'node:assert/strict';
import { ncclSentence } from './nccl.ts';

describe('ncclSentence', () => {
  it('reports the version and multi-GPU support', () => {
    assert.equal(ncclSentence({ version: 23_203 }), '2.32.3, for several GPUs');
  });

  it('reports the minimum version for GPU sharing', () => {
    assert.equal(
      ncclSentence({ version: 22_907 }),
      '2.29.7, for several GPUs; ranks that share one need 2.30.0 or newer',
    );
  });

  it('explains why NCCL is unavailable and how to install it', () => {
    assert.match(
      ncclSentence({ problem: 'no such file' }),
      /cannot train together: no such file; run npx hayate native/,
    );
  });
});
