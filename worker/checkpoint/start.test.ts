import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { disk, type Storage, StorageError } from './directory.ts';
import { beginAttempt } from './job-folder.ts';
import { checkRoom } from './start.ts';

describe('the start of an attempt', () => {
  let directory: string;
  beforeEach(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-start-'));
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  const refusing = (code: string): Storage => ({
    ...disk,
    open: () => Promise.reject(Object.assign(new Error(code), { code })),
  });
  /** How an attempt ends that cannot write: the error's code and its advice. */
  const refused = async (storage: Storage, place = directory) => {
    const error: unknown = await beginAttempt({ directory: place, jobUid: 'job', attempt: 1 }, {}, 'x', storage).then(
      () => undefined,
      (thrown: unknown) => thrown,
    );
    assert.ok(error instanceof StorageError, String(error));
    return `${error.code}: ${error.message.slice(error.message.indexOf('; ') + 2)}`;
  };

  it('waits for room where the volume is full', async () => {
    assert.match(await refused(refusing('ENOSPC')), /^noRoom: free space there, enlarge the volume/);
    assert.match(await refused(refusing('EDQUOT')), /^noRoom: /);
  });

  it('is the last where the job has never written and never could, and says what to correct', async () => {
    for (const [code, advice] of [
      ['EROFS', /^unusable: it is read-only: use a volume that can be written/],
      ['EACCES', /^unusable: user \d+ may not write there: .*fsGroup/],
    ] as const) {
      assert.match(await refused(refusing(code), path.join(directory, code)), advice);
    }
    const file = path.join(directory, 'file');
    writeFileSync(file, '');
    assert.match(await refused(disk, file), /^unusable: a file is in the place of a folder/);
    if (process.platform === 'linux')
      assert.match(await refused(disk, '/proc/checkpoints'), /^unusable: it does not exist and cannot be made/);
  });

  it('is tried again where the job has written before, or where the volume may only be out of order', async () => {
    assert.match(await refused(refusing('EIO')), /^failed: /);
    mkdirSync(path.join(directory, 'job'), { recursive: true });
    assert.match(await refused(refusing('EROFS')), /^failed: it is read-only/);
  });

  it('needs room for one checkpoint, where the volume tells how much it has', async () => {
    const state = { step: 0, tensors: [{ name: 'w', shape: [1 << 20], data: new Float32Array(1 << 20) }] };
    const having = (blocks: number, bavail: number): Storage => ({
      ...disk,
      statfs: () => Promise.resolve({ blocks, bavail, bsize: 1 << 20 }),
    });
    await checkRoom(directory, state, having(9, 4));
    await checkRoom(directory, state, having(0, 0));
    await assert.rejects(checkRoom(directory, state, having(9, 3)), {
      code: 'noRoom',
      message: /3.00 MiB are free and a checkpoint takes 4.00 MiB; free space/,
    });
  });
});
