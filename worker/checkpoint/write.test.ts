import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';
import * as fc from 'fast-check';
import { type SystemCalls, systemCalls } from '../io/storage/file-system.ts';
import { defaultStorage } from '../io/storage/open-storage.ts';
import type { Storage } from '../io/storage/storage.ts';
import { StorageError } from '../io/storage/storage-error.ts';
import { errno, faultyDisk } from '../io/storage/testing/faulty-disk.ts';
import { restore } from '../rank/weights/testing/restore.ts';
import { findBestModel, writeBest } from './best.ts';
import { encodeCheckpoint, safetensorsHeader } from './format.ts';
import { beginAttempt, type CheckpointFile } from './job-directory.ts';
import type { TrainingState } from './state.ts';
import { digestState } from './testing/digest-state.ts';
import { superseded, type WriteOptions, writeCheckpoint } from './write.ts';

const state = (step: number, value = 1): TrainingState => ({
  step,
  tensors: [
    { name: 'kernel', shape: [3, 5], data: new Float32Array(15).fill(step + value) },
    { name: 'bias', shape: [5], data: new Float32Array(5).fill(value) },
  ],
});

describe('checkpoint storage', () => {
  let directory: string;
  beforeEach(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-checkpoint-'));
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  const write = async (of: TrainingState, options: Partial<WriteOptions> = {}) => {
    const location = {
      directory,
      jobUid: 'job-a',
      attempt: 1,
      keep: 2,
      storage: defaultStorage,
      ...options,
    };
    const { tensors } = await digestState(of);
    return await writeCheckpoint(of.step, encodeCheckpoint(location.jobUid, of, tensors), location);
  };
  const newest = (jobUid = 'job-a', storage = defaultStorage) => restore(directory, [state(0)], { jobUid, storage });
  const listFiles = (jobUid = 'job-a') =>
    readdirSync(path.join(directory, jobUid), { recursive: true, encoding: 'utf8' })
      .filter((name) => name.includes('/'))
      .sort();
  const at = (step: number, attempt = 1) => path.join(directory, 'job-a', String(attempt), `step-${step}.safetensors`);

  it('reads back the newest checkpoint and retains `keep` files', async () => {
    for (const step of [5, 10, 20, 100]) await write(state(step));
    assert.deepEqual(listFiles(), ['1/step-100.safetensors', '1/step-20.safetensors']);
    const { state: found, skipped } = await newest();
    assert.deepEqual(found, state(100));
    assert.deepEqual(skipped, []);
  });

  it('keeps the best model across attempts in addition to the checkpoints', async () => {
    const location = { directory, jobUid: 'job-a', storage: defaultStorage };
    const writeTheBest = async (step: number, attempt: number) => {
      await beginAttempt({ ...location, attempt }, {}, defaultStorage);
      await writeBest(encodeCheckpoint('job-a', state(step), (await digestState(state(step))).tensors), {
        ...location,
        attempt,
      });
    };
    assert.equal(await findBestModel(location, defaultStorage), undefined);
    await writeTheBest(3, 1);
    for (const step of [5, 10, 20]) await write(state(step));
    assert.deepEqual(listFiles(), ['1/best.safetensors', '1/step-10.safetensors', '1/step-20.safetensors']);
    await write(state(30), { attempt: 2, keep: 1 });
    assert.deepEqual(listFiles(), ['1/best.safetensors', '2/step-30.safetensors']);
    await writeTheBest(40, 2);
    assert.deepEqual(listFiles(), ['2/best.safetensors', '2/step-30.safetensors']);
    assert.equal(await findBestModel(location, defaultStorage), path.join(directory, 'job-a/2/best.safetensors'));
    await assert.rejects(writeTheBest(50, 1), { name: 'StorageError', code: 'fenced' });
    assert.equal((await newest()).state?.step, 30);
  });

  it('finds nothing in a missing directory', async () => {
    assert.deepEqual(await newest('nobody'), { state: undefined, skipped: [] });
  });

  it('isolates jobs that write to the same directory concurrently', async () => {
    const uids = ['job-a', 'job-b', 'job-c'];
    for (const step of [100, 200, 300]) {
      await Promise.all(uids.map((jobUid, n) => write(state(step, n), { jobUid, keep: 1 })));
    }
    for (const [n, jobUid] of uids.entries()) assert.deepEqual((await newest(jobUid)).state, state(300, n));
  });

  it('finds the newest checkpoint across attempts, and prunes earlier attempts', async () => {
    for (const step of [100, 200]) await write(state(step));
    await write(state(300), { attempt: 3 });
    assert.deepEqual(listFiles(), ['1/step-200.safetensors', '3/step-300.safetensors']);
    assert.equal((await newest()).state?.step, 300);
    await write(state(400), { attempt: 3 });
    assert.deepEqual(listFiles(), ['3/step-300.safetensors', '3/step-400.safetensors']);
  });

  it('fences a stale writer and keeps the checkpoint that the new attempt started from', async () => {
    const location = { directory, jobUid: 'job-a' };
    const first = await beginAttempt({ ...location, attempt: 1 }, {}, defaultStorage);
    await write(state(100), { later: first });
    await beginAttempt({ ...location, attempt: 2 }, {}, defaultStorage);
    await assert.rejects(write(state(200), { later: first }), {
      code: 'fenced',
      message: /attempt 1 is over: attempt 2/,
    });
    assert.equal((await newest()).state?.step, 100);
  });

  it('keeps working if attempt numbering restarts', async () => {
    await write(state(100), { attempt: 7 });
    const later = await beginAttempt({ directory, jobUid: 'job-a', attempt: 1 }, {}, defaultStorage);
    await write(state(200), { later });
    assert.equal((await newest()).state?.step, 200);
  });

  it('searches again if a file vanishes during the search', async () => {
    await write(state(100));
    let isFirst = true;
    const storage = faultyDisk({
      open: async (...rest) => {
        if (isFirst) {
          isFirst = false;
          await write(state(200), { keep: 1 });
        }
        return await systemCalls.open(...rest);
      },
    });
    const found = await newest('job-a', storage);
    assert.equal(found.state?.step, 200);
  });

  it('skips truncated, corrupt and foreign files with a reason, and falls back to the next newest', async () => {
    for (const step of [1, 2, 3, 4]) await write(state(step), { keep: 9 });
    await write(state(5), { jobUid: 'job-b' });
    renameSync(path.join(directory, 'job-b/1/step-5.safetensors'), at(5));
    truncateSync(at(4), 200);
    const flipped = readFileSync(at(3));
    flipped[flipped.length - 4]! ^= 128;
    writeFileSync(at(3), flipped);
    writeFileSync(path.join(directory, 'job-a/1/step-07.safetensors'), 'not one of ours');
    const { state: found, skipped } = await newest();
    assert.equal(found?.step, 2);
    assert.deepEqual(Object.fromEntries(skipped.map(({ file, reason }) => [path.basename(file), reason])), {
      'step-3.safetensors': 'checksum mismatch in tensor bias',
      'step-4.safetensors': 'truncated in its header',
      'step-5.safetensors': 'it belongs to another job (job-b)',
    });
  });

  it('prunes unusable files before usable ones', async () => {
    for (const step of [100, 200]) await write(state(step));
    truncateSync(at(200), 200);
    const unusable = new Set((await newest()).skipped.map(({ file }) => file));
    await write(state(300), { attempt: 2, unusable });
    assert.deepEqual(listFiles(), ['1/step-100.safetensors', '2/step-300.safetensors']);
  });

  it('trusts the header over the file name', async () => {
    for (const step of [100, 200]) await write(state(step));
    renameSync(at(200), at(999));
    renameSync(at(100), at(200));
    renameSync(at(999), at(100));
    assert.deepEqual((await newest()).state, state(200));
  });

  it('reports a model mismatch instead of falling back to an older checkpoint', async () => {
    await write(state(100));
    const other = { step: 200, tensors: [{ name: 'kernel', shape: [2], data: new Float32Array(2) }] };
    await write(other);
    await assert.rejects(newest(), /kernel is \[2\] there and \[3, 5\] here/);
  });

  for (const [name, version, message] of [
    ['with unknown keys', { formatVersion: '1' }, /is intact, .*with the version that wrote it/],
    ['of a later format', { formatVersion: '99' }, /has format version '99'/],
  ] as const)
    it(`refuses a checkpoint ${name}, instead of skipping it as corrupt`, async () => {
      await write(state(100));
      const blank = '0'.repeat(64);
      const header = safetensorsHeader([], { sha256: blank, ...version, hayate: '{"unknown":1}' });
      header.write(createHash('sha256').update(header).digest('hex'), header.indexOf(blank));
      writeFileSync(path.join(directory, 'job-a/1/step-200.safetensors'), header);
      await assert.rejects(newest(), { code: 'otherFormat', message });
    });

  const specialFiles: Record<string, (file: string) => void | Promise<void>> = {
    'a pipe': (file) => void execFileSync('mkfifo', [file]),
    'a socket': (file) =>
      new Promise((resolve) => {
        // macOS limits the path of a socket to 104 bytes.
        const shortPath = path.join(directory, 'socket');
        const server = createServer().listen(shortPath, () => {
          renameSync(shortPath, file);
          // Leave the server open, because closing it would remove the socket file.
          server.unref();
          resolve();
        });
      }),
    'a directory': (file) => void mkdirSync(path.join(file, 'somebody'), { recursive: true }),
    'a link': (file) => symlinkSync('/dev/zero', file),
    'a dangling link': (file) => symlinkSync('/nowhere', file),
  };
  for (const [what, make] of Object.entries(specialFiles)) {
    it(`skips ${what} with the name of a checkpoint, without opening it`, async () => {
      for (const step of [100, 200]) await write(state(step));
      const names = [at(250), at(300), `${at(400)}.abc-1.new`, `${at(150)}.dead-0.new`];
      for (const name of names) await make(name);
      mkdirSync(path.join(directory, 'job-a/2'));
      await make(path.join(directory, 'job-a/2/step-260.safetensors'));
      await make(path.join(directory, 'job-a/3'));
      const { state: found, skipped } = await newest();
      assert.equal(found?.step, 200);
      assert.deepEqual(
        new Set(skipped.map(({ reason }) => reason)),
        new Set([`it is ${what.replace('dangling ', '')}, not a file`]),
      );
      for (const step of [300, 400]) await write(state(step), { later: new Set([2, 3]) });
      assert.deepEqual((await newest()).state, state(400));
      if (what === 'a directory') {
        assert.ok(readdirSync(path.join(directory, 'job-a/1')).some((name) => /step-300.*moved/.test(name)));
      }
    });
  }

  const newestWithReadErrors = async (code: string, count: number) => {
    for (const step of [100, 200]) await write(state(step));
    let left = count;
    const open: SystemCalls['open'] = async (file, flags, mode) => {
      if (file === at(200) && left-- > 0) throw errno(code);
      return await systemCalls.open(file, flags, mode);
    };
    return await newest('job-a', faultyDisk({ open }));
  };

  it('retries a transient read error', async () => {
    const { state: found, skipped } = await newestWithReadErrors('EIO', 1);
    assert.deepEqual([found?.step, skipped], [200, []]);
  });

  for (const code of ['EIO', 'EACCES']) {
    it(`does not fall back to an older checkpoint after a persistent ${code}`, async () => {
      const message = new RegExp(`could not read step-200.safetensors in .*: ${code}`);
      await assert.rejects(newestWithReadErrors(code, Infinity), { code: 'failed', message });
    });
  }

  it('survives a crash after any file system call, and cleans up on the next write', async () => {
    await write(state(1));
    let calls = 0;
    for (let isComplete = false; !isComplete; calls += 1) {
      const storage = crashingAfter(calls);
      await write(state(2), { storage }).catch(() => {});
      isComplete = storage.isAlive();
      const { state: found } = await newest();
      assert.ok(found !== undefined && [1, 2].includes(found.step), `after ${calls} calls: ${found?.step}`);
    }
    assert.ok(calls > 10);
    await write(state(3));
    assert.deepEqual(listFiles(), ['1/step-2.safetensors', '1/step-3.safetensors']);
  });

  it('keeps the previous checkpoint and reports a full disk', async () => {
    await write(state(1));
    const full = faultyDisk({
      open: async (file, flags, mode) => {
        const handle = await systemCalls.open(file, flags, mode);
        if (!file.endsWith('.new')) return handle;
        handle.write = () => Promise.reject(Object.assign(new Error('no space'), { code: 'ENOSPC' }));
        return handle;
      },
    });
    await assert.rejects(write(state(2), { storage: full }), (error) => {
      assert.ok(error instanceof StorageError);
      assert.equal(error.code, 'full');
      assert.equal(
        error.message,
        `could not write the checkpoint of step 2 in ${directory}/job-a/1: the disk is full; free space there, enlarge the volume, or change checkpoint.directory`,
      );
      return true;
    });
    assert.deepEqual(listFiles(), ['1/step-1.safetensors']);
  });

  it('records the owning job in job.json', async () => {
    const about = { namespace: 'team', name: 'net', uid: 'job-a' };
    await beginAttempt({ directory, jobUid: 'job-a', attempt: 1 }, about, defaultStorage);
    assert.deepEqual(JSON.parse(readFileSync(path.join(directory, 'job-a/job.json'), 'utf8')), about);
    assert.ok(existsSync(path.join(directory, 'job-a/1')));
  });
});

describe('superseded', () => {
  const files = fc.uniqueArray(
    fc.record({ attempt: fc.integer({ min: 1, max: 4 }), step: fc.integer({ min: 0, max: 9 }) }),
    { selector: ({ attempt, step }) => `${attempt}/${step}` },
  );
  const named = (all: { attempt: number; step: number }[]): CheckpointFile[] =>
    all.map((file) => ({ ...file, path: `${file.attempt}/${file.step}` }));

  it('spares the new file, later attempts, later steps, and up to `keep` usable files', () => {
    fc.assert(
      fc.property(
        files,
        fc.integer({ min: 1, max: 5 }),
        fc.nat(20),
        fc.infiniteStream(fc.boolean()),
        (all, keep, pick, isBad) => {
          const known = named(all);
          const written = known[pick % Math.max(1, known.length)];
          if (written === undefined) return;
          const unusable = new Set(known.filter(() => isBad.next().value).map((file) => file.path));
          const old = superseded(known, written, keep, unusable);
          assert.ok(!old.includes(written));
          for (const { attempt, step } of old) assert.ok(attempt <= written.attempt && step <= written.step);
          const past = known.filter(({ attempt, step }) => attempt <= written.attempt && step <= written.step);
          const good = past.filter((file) => file === written || !unusable.has(file.path));
          assert.equal(past.length - old.length, Math.min(keep, good.length));
        },
      ),
    );
  });
});

/** Simulates a crash: the first `calls` calls succeed and all later ones fail. */
function crashingAfter(calls: number): Storage & { isAlive: () => boolean } {
  let left = calls;
  const crashable =
    <A extends unknown[], T>(call: (...rest: A) => Promise<T>) =>
    async (...rest: A): Promise<T> => {
      left -= 1;
      if (left < 0) throw new Error('dead');
      return await call(...rest);
    };
  const storage = faultyDisk({
    open: crashable(systemCalls.open),
    lstat: crashable(systemCalls.lstat),
    mkdir: crashable(systemCalls.mkdir),
    readdir: crashable(systemCalls.readdir),
    rename: crashable(systemCalls.rename),
    unlink: crashable(systemCalls.unlink),
    rmdir: crashable(systemCalls.rmdir),
    statfs: crashable(systemCalls.statfs),
  });
  return Object.assign(storage, { isAlive: () => left >= 0 });
}
