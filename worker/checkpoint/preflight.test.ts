import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { defaultStorage } from '../io/storage/open-storage.ts';
import type { Storage } from '../io/storage/storage.ts';
import { StorageError } from '../io/storage/storage-error.ts';
import { errno, faultyDisk } from '../io/storage/testing/faulty-disk.ts';
import { beginAttempt } from './job-directory.ts';
import { checkFreeSpace } from './preflight.ts';

describe('storage checks at the start of an attempt', () => {
  let directory: string;
  beforeEach(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-start-'));
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  const failingWith = (code: string): Storage =>
    faultyDisk({
      open: () => Promise.reject(Object.assign(new Error(code), { code })),
    });
  /** Starts an attempt that cannot write, and returns the error's code and advice. */
  const startFailure = async (storage: Storage, location = directory) => {
    const error: unknown = await beginAttempt({ directory: location, jobUid: 'job', attempt: 1 }, {}, storage).then(
      () => undefined,
      (thrown: unknown) => thrown,
    );
    assert.ok(error instanceof StorageError, String(error));
    return `${error.code}: ${error.message.slice(error.message.indexOf('; ') + 2)}`;
  };

  it('wait for space if the volume is full', async () => {
    assert.match(await startFailure(failingWith('ENOSPC')), /^noSpace: free space there, enlarge the volume/);
    assert.match(await startFailure(failingWith('EDQUOT')), /^noSpace: /);
  });

  it('fail permanently with advice if the volume was never writable', async () => {
    for (const [code, advice] of [
      ['EROFS', /^unusable: it is read-only: use a writable volume/],
      ['EACCES', /^unusable: user \d+ has no write permission: .*fsGroup/],
    ] as const) {
      assert.match(await startFailure(failingWith(code), path.join(directory, code)), advice);
    }
    const file = path.join(directory, 'file');
    writeFileSync(file, '');
    assert.match(await startFailure(defaultStorage, file), /^unusable: a path component is not a directory/);
    if (process.platform === 'linux')
      assert.match(
        await startFailure(defaultStorage, '/proc/checkpoints'),
        /^unusable: it does not exist and cannot be created/,
      );
  });

  it('retry if the job has written before or the error may be transient', async () => {
    assert.match(await startFailure(failingWith('EIO')), /^failed: /);
    mkdirSync(path.join(directory, 'job/1'), { recursive: true });
    assert.match(await startFailure(failingWith('EROFS')), /^failed: it is read-only/);
  });

  it('retry if a restarted job cannot list its directory', async () => {
    const denied = faultyDisk({ readdir: () => Promise.reject(errno('EACCES')) });
    await assert.rejects(beginAttempt({ directory, jobUid: 'job', attempt: 1 }, {}, denied), { code: 'unusable' });
    await assert.rejects(beginAttempt({ directory, jobUid: 'job', attempt: 2 }, {}, denied), { code: 'failed' });
  });

  it('require space for one checkpoint if the volume reports its size', async () => {
    const state = { step: 0, tensors: [{ name: 'w', shape: [1 << 20], data: new Float32Array(1 << 20) }] };
    const withCapacity = (blocks: number, bavail: number): Storage =>
      faultyDisk({
        statfs: () => Promise.resolve({ blocks, bavail, bsize: 1 << 20 }),
      });
    await checkFreeSpace(directory, state, withCapacity(9, 4));
    await checkFreeSpace(directory, state, withCapacity(0, 0));
    await assert.rejects(checkFreeSpace(directory, state, withCapacity(9, 3)), {
      code: 'noSpace',
      message: /3.00 MiB are free and a checkpoint takes 4.00 MiB; free space/,
    });
  });
});
