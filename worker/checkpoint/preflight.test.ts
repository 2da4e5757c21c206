import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { defaultStorage } from '../io/storage/open-storage.ts';
import type { Storage } from '../io/storage/storage.ts';
import { StorageError } from '../io/storage/storage-error.ts';
import { errno, faultyDisk } from '../io/storage/testing/faulty-disk.ts';
import { beginAttempt } from './job-directory.ts';
import { checkFreeSpace, expectedCheckpoints, type StorageNeeds } from './preflight.ts';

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
      // NFS usually ignores fsGroup.
      ['EACCES', /^unusable: .*workers\.template\.spec\.securityContext\.runAsUser to the UID of the volume's owner/],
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

  it('advise S3 if the volume cannot rename files', async () => {
    for (const code of ['ENOSYS', 'ENOTSUP']) {
      const storage = faultyDisk({ rename: () => Promise.reject(Object.assign(errno(code), { syscall: 'rename' })) });
      assert.match(
        await startFailure(storage, path.join(directory, code)),
        /^unusable: the volume cannot rename files: set checkpoint\.directory to an s3:\/\/ directory/,
      );
      assert.doesNotMatch(await startFailure(failingWith(code), path.join(directory, `open-${code}`)), /cannot rename/);
    }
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
});

describe('checkFreeSpace', () => {
  const gib = 2 ** 30;
  /** Full fine-tuning with Adam, whose weights take 100 GiB. */
  const job: StorageNeeds = {
    checkpointBytes: 300 * gib,
    frozenBytes: 0,
    bestBytes: 100 * gib,
    exportBytes: 100 * gib,
    keep: 2,
    periodicCheckpoints: 10,
    storedCheckpoints: 0,
    hasStoredBest: false,
  };
  const check = (freeGib: number, changes: Partial<StorageNeeds> = {}) =>
    checkFreeSpace('volume', freeGib * gib, { ...job, ...changes });

  it('requires space for one checkpoint', () => {
    assert.throws(() => check(299), { code: 'noSpace', message: /299\S* GiB are free and a checkpoint takes 300/ });
  });

  const cases: Record<string, [neededGib: number, Partial<StorageNeeds>]> = {
    'the kept checkpoints, a new one and the best model': [1000, {}],
    'the export of the last and the best model, if that is more than a new checkpoint': [
      1100,
      { exportBytes: 200 * gib },
    ],
    'frozen weights once': [1050, { frozenBytes: 50 * gib }],
    'only the checkpoints that a job writes, if it keeps them all': [3300, { keep: 1000 }],
    'checkpoints of stops in a job of few steps': [1000, { periodicCheckpoints: 1 }],
    'nothing twice after a restart': [600, { storedCheckpoints: 1, hasStoredBest: true }],
  };
  for (const [name, [neededGib, changes]] of Object.entries(cases)) {
    it(`counts ${name}`, () => {
      assert.equal(check(neededGib, changes), undefined);
      assert.equal(check(neededGib - 1, changes)?.reason, 'LowDiskSpace');
    });
  }

  it('counts the checkpoints that are due by time, if steps are slow', () => {
    const interval = { everySteps: 100, everySeconds: 1800 };
    // 30 minutes are over after 41 steps of 44 s, and after one step of an hour.
    const counts = [0, 1, 44, 3600].map((stepSeconds) => expectedCheckpoints(300, stepSeconds, interval));
    assert.deepEqual(counts, [3, 3, 8, 300]);
    assert.equal(check(1200, { keep: 3, periodicCheckpoints: counts[1]! }), undefined);
    assert.equal(check(1200, { keep: 3, periodicCheckpoints: counts[2]! })?.reason, 'LowDiskSpace');
  });
});
