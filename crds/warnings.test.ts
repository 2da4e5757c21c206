import assert from 'node:assert/strict';
import { ignoredSettings } from './warnings.ts';

describe('ignoredSettings', () => {
  it('names each setting without an effect, with what to do instead', () => {
    const job = { communication: { algorithm: 'TwoShot' }, device: 'cpu', pods: 1 };
    assert.match(
      ignoredSettings({ ...job, device: 'gpu' })!,
      /^communication\.algorithm has no effect on GPUs.*; remove it$/,
    );
    assert.equal(ignoredSettings(job), undefined);
  });

  it('names quantization only if the job has one pod', () => {
    const job = { communication: { algorithm: 'Auto', quantization: 'Int4' }, device: 'gpu' };
    assert.match(ignoredSettings({ ...job, pods: 1 })!, /^communication\.quantization has no effect with one pod/);
    assert.equal(ignoredSettings({ ...job, pods: 2 }), undefined);
  });

  it('names a gradient precision that quantization replaces', () => {
    const communication = { algorithm: 'Auto', quantization: 'Int4', gradientPrecision: 'BFloat16' };
    assert.match(ignoredSettings({ communication, device: 'gpu', pods: 2 })!, /^communication\.gradientPrecision/);
  });
});
