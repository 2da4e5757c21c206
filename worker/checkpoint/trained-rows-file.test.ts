import assert from 'node:assert/strict';
import { mkdtempDisposableSync, truncateSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { judgeOf, noTrainedRows, unknownTrainedRows, withJobRows } from '../data/plan/trained-rows.ts';
import { defaultStorage } from '../io/storage/open-storage.ts';
import { readTrainedRows, writeTrainedRows } from './trained-rows-file.ts';

describe('the trained rows of a job', () => {
  const rowsOf = (hashes: number[], ...folders: string[]) => ({ hashes: Float64Array.from(hashes), folders });

  it('are stored with those of earlier stages, and are unknown if their file is missing or cut', async () => {
    using work = mkdtempDisposableSync(join(tmpdir(), 'hayate-trained-rows-'));
    const job = { directory: work.path, jobUid: 'job' };
    assert.deepEqual(await readTrainedRows(job, defaultStorage), unknownTrainedRows);
    const both = withJobRows(withJobRows(noTrainedRows, rowsOf([0.25, 0.5])), rowsOf([0.125, 0.5], '/photos'));
    await writeTrainedRows(job, both, defaultStorage);
    const expected = { ...rowsOf([0.125, 0.25, 0.5], '/photos'), isComplete: true };
    assert.deepEqual(await readTrainedRows(job, defaultStorage), expected);
    truncateSync(join(work.path, 'job/trained-rows.bin'), 80);
    assert.deepEqual(await readTrainedRows(job, defaultStorage), unknownTrainedRows);
  });

  it('leave a row open after a stage without hashes, and for images in another folder', () => {
    const verdictsOf = (...judged: Parameters<typeof judgeOf>) => [0.5, 0.75].map(judgeOf(...judged).isTrained);
    const photos = withJobRows(noTrainedRows, rowsOf([0.5], '/photos'));
    assert.deepEqual(verdictsOf(noTrainedRows, ['/other']), [false, false]);
    assert.deepEqual(verdictsOf(photos, ['/photos']), [true, false]);
    assert.deepEqual(verdictsOf(photos, ['/other']), [true, null]);
    assert.deepEqual(verdictsOf(withJobRows(unknownTrainedRows, rowsOf([0.5])), []), [true, null]);
  });
});
