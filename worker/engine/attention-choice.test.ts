import assert from 'node:assert/strict';
import { cudnnWorkspaceBytes } from './attention-choice.ts';

describe("cuDNN's workspace for the attention of Llama 8B", () => {
  /** What `training.deterministic` adds, in GiB. */
  function addedGiB(tokens: number, computeCapability: number): number {
    const shapes = {
      q: { shape: [1, tokens, 32, 128], type: 'bf16' },
      k: { shape: [1, tokens, 8, 128], type: 'bf16' },
    } as const;
    const bytes = (deterministic: boolean) => cudnnWorkspaceBytes(shapes, 1, { computeCapability, deterministic });
    return (bytes(true) - bytes(false)) / 2 ** 30;
  }

  it('has 2 bytes for each head, query and key in a deterministic job on Hopper, in whole tiles', () => {
    assert.deepEqual([addedGiB(65_536, 9), addedGiB(8192, 9), addedGiB(8191, 9)], [256, 4, 4]);
  });

  it('has none on other GPUs', () => {
    assert.deepEqual([addedGiB(8192, 8), addedGiB(8192, 10)], [0, 0]);
  });
});
