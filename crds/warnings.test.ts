import assert from 'node:assert/strict';
import { ignoredSettings } from './warnings.ts';

describe('ignoredSettings', () => {
  it('names each removed setting, with what to do instead', () => {
    const job = { checkpoint: {}, communication: { algorithm: 'TwoShot' }, device: 'cpu', pods: 1 };
    assert.match(
      ignoredSettings({ ...job, device: 'gpu' }, [])!,
      /^communication\.algorithm has no effect on GPUs.*; remove it$/,
    );
    assert.equal(ignoredSettings(job, ['NCCL_DEBUG']), undefined);
    assert.match(
      ignoredSettings({ ...job, checkpoint: { ttlSecondsAfterDeleted: 0 } }, ['HAYATE_NCCL_COLLECTIVES'])!,
      /^checkpoint\.ttlSecondsAfterDeleted has no effect; remove it.*\. HAYATE_NCCL_COLLECTIVES .*; unset it$/,
    );
  });

  it('names quantization only if the job has one pod', () => {
    const job = { checkpoint: {}, communication: { algorithm: 'Auto', quantization: 'Int4' }, device: 'gpu' };
    assert.match(ignoredSettings({ ...job, pods: 1 }, [])!, /^communication\.quantization has no effect with one pod/);
    assert.equal(ignoredSettings({ ...job, pods: 2 }, []), undefined);
  });
});
