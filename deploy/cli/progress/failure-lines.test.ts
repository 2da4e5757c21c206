import assert from 'node:assert/strict';
import { failureLines } from './view.ts';

describe('failureLines', () => {
  it('names the node whose link is cut', () => {
    const cause = { class: 'networkFailed', exitCode: 23, reason: 'LinkDown', message: 'the evidence' };
    const place = { rank: 16, pod: 'gpt-w2-a1', node: 'gpu-7' };
    assert.deepEqual(failureLines({ event: 'failure', job: 'gpt', attempt: 1, ...cause, ...place }), [
      'gpt: rank 16 failed in attempt 1 (networkFailed, exit code 23): lost the network link of node gpu-7 (LinkDown)',
      '  the evidence',
    ]);
  });
});
