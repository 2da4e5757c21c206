import assert from 'node:assert/strict';
import { findPeerMismatch } from './mismatch.ts';

const on = (device: string, library: string) => ({
  device,
  library,
  uniqueId: new Uint8Array(),
  port: 0,
  channels: 0,
  ncclHosts: [],
});

describe('findPeerMismatch', () => {
  it('accepts homogeneous ranks', () => {
    assert.equal(findPeerMismatch([on('cpu', ''), on('cpu', '')]), undefined);
    assert.equal(findPeerMismatch([on('NVIDIA H200', 'NCCL 2.32.3'), on('NVIDIA H200', 'NCCL 2.32.3')]), undefined);
  });

  it('reports all mismatches at once, with ranks and advice', () => {
    const [h200, a100] = [on('NVIDIA H200', 'NCCL 2.32.3'), on('NVIDIA A100', 'NCCL 2.30.4')];
    assert.deepEqual(findPeerMismatch([h200, h200, a100, h200]), {
      blamedRank: 2,
      message:
        'the ranks run on different GPUs (NVIDIA H200: ranks 0, 1, 3; NVIDIA A100: rank 2); ' +
        'select one model with a nodeSelector in workers.template, such as nvidia.com/gpu.product; ' +
        'the ranks have different libraries (NCCL 2.32.3: ranks 0, 1, 3; NCCL 2.30.4: rank 2); run one worker image in all pods',
    });
  });

  it('rejects GPUs with different plans, whose collectives would not match while they connect', () => {
    const ranks = ['a', 'a', 'b'].map((digit) => ({ ...on('NVIDIA H200', 'NCCL 2.32.3'), planHash: digit.repeat(64) }));
    const { blamedRank, message } = findPeerMismatch(ranks)!;
    assert.equal(blamedRank, 2);
    assert.match(message, /^the ranks have planned different steps \(aaaaaaaa: ranks 0, 1; bbbbbbbb: rank 2\); run/);
  });

  it('omits the library mismatch if a rank has no GPU', () => {
    assert.deepEqual(findPeerMismatch([on('NVIDIA H200', 'NCCL 2.32.3'), on('cpu', '')]), {
      blamedRank: 1,
      message:
        'the ranks run on different devices (NVIDIA H200: rank 0; cpu: rank 1); request a GPU for every worker, or for none',
    });
  });
});
