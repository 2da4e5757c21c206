import assert from 'node:assert/strict';
import { StorageError } from '../../io/storage/storage-error.ts';
import { terminationOf } from '../termination.ts';
import { retryExport } from './export-retries.ts';

/** Exports with a storage that throws `errors` in turn, and then works. */
async function outcomeAfter(
  errors: Error[],
  stopping = new AbortController().signal,
  jobDirectory = '/checkpoints/uid',
) {
  let tries = 0;
  const write = async () => {
    const error = errors[tries++];
    if (error !== undefined) throw error;
    return 'written';
  };
  const options = { jobName: 'chat', jobDirectory, step: 40, stopping, onRetry() {}, firstWaitMs: 1 };
  const outcome = await retryExport(write, options).catch(terminationOf);
  return { tries, outcome };
}

describe("the export of a job's final model", () => {
  const full = new StorageError('full', 'the disk is full');

  it('is tried again', async () => {
    assert.deepEqual(await outcomeAfter([full, full]), { tries: 3, outcome: 'written' });
  });

  it('fails the job in the end, and says that its checkpoint can be exported', async () => {
    const { tries, outcome } = await outcomeAfter(Array.from({ length: 9 }, () => full));
    assert.equal(tries, 5);
    assert.partialDeepStrictEqual(outcome, { class: 'configuration', reason: 'ExportFailed' });
    assert.match(JSON.stringify(outcome), /step 40 can be exported with hayate export chat, .*the disk is full/);
  });

  it('names the URL of a checkpoint in S3, which the name of a failed local run does not lead to', async () => {
    const errors = Array.from({ length: 5 }, () => full);
    const { outcome } = await outcomeAfter(errors, undefined, 's3://bucket/training/uid');
    assert.match(JSON.stringify(outcome), /can be exported with hayate export s3:\/\/bucket\/training\/uid, /);
  });

  it('leaves the export to the next attempt after SIGTERM, or if that attempt has begun', async () => {
    const stopped = await outcomeAfter([full], AbortSignal.abort());
    assert.partialDeepStrictEqual(stopped, { tries: 1, outcome: { class: 'terminated' } });
    const fenced = await outcomeAfter([new StorageError('fenced', 'attempt 1 is over')]);
    assert.partialDeepStrictEqual(fenced, { tries: 1, outcome: { class: 'fenced' } });
  });
});
