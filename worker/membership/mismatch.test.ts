import assert from 'node:assert/strict';
import { mismatch } from './mismatch.ts';

const on = (device: string, library: string) => ({ device, library, uniqueId: new Uint8Array(), port: 0, channels: 0 });

describe('mismatch', () => {
  it('finds nothing wrong with ranks of one kind', () => {
    assert.equal(mismatch([on('cpu', ''), on('cpu', '')]), undefined);
    assert.equal(mismatch([on('NVIDIA H200', 'NCCL 2.32.3'), on('NVIDIA H200', 'NCCL 2.32.3')]), undefined);
  });

  it('names all problems at once, with the ranks and what to do', () => {
    const [h200, a100] = [on('NVIDIA H200', 'NCCL 2.32.3'), on('NVIDIA A100', 'NCCL 2.30.4')];
    assert.deepEqual(mismatch([h200, h200, a100, h200]), {
      blamedRank: 2,
      message:
        'the ranks compute on different GPUs (NVIDIA H200: ranks 0, 1, 3; NVIDIA A100: rank 2); ' +
        'choose one kind by a nodeSelector in workers.template, such as nvidia.com/gpu.product; ' +
        'the ranks have different libraries (NCCL 2.32.3: ranks 0, 1, 3; NCCL 2.30.4: rank 2); run one worker image in all pods',
    });
  });

  it('does not speak of libraries where a rank without a GPU needs none', () => {
    assert.deepEqual(mismatch([on('NVIDIA H200', 'NCCL 2.32.3'), on('cpu', '')]), {
      blamedRank: 1,
      message:
        'the ranks compute on different devices (NVIDIA H200: rank 0; cpu: rank 1); ask for a GPU for every worker, or for none',
    });
  });
});
