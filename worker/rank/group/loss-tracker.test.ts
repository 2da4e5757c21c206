import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { readLosses } from '../../checkpoint/losses.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { Storage } from '../../io/storage/storage.ts';
import { LossTracker } from './loss-tracker.ts';

describe('LossTracker', () => {
  let directory: string;
  let nowMs = 0;
  let writes: Promise<void>[] = [];
  beforeEach(() => {
    directory = mkdtempSync(`${tmpdir()}/hayate-losses-`);
    writes = [];
  });
  afterEach(async () => {
    await settled();
    rmSync(directory, { recursive: true });
  });

  const observed: Storage = {
    ...defaultStorage,
    write(file, content) {
      writes.push(defaultStorage.write(file, content));
      return writes.at(-1)!;
    },
  };

  async function settled(): Promise<void> {
    for (let known = -1; known < writes.length; await sleep(0)) {
      known = writes.length;
      await Promise.all(writes);
    }
  }

  async function newRank0(storage = observed): Promise<LossTracker> {
    await settled();
    const tracker = new LossTracker({ directory, jobUid: 'job', storage, clock: () => nowMs });
    await tracker.begin(false, defaultStorage);
    return tracker;
  }

  function train(tracker: LossTracker, seconds: number): void {
    for (let second = 0; second < seconds; second++) {
      nowMs += 1000;
      tracker.progressed();
    }
  }

  async function save(tracker: LossTracker, pauseSeconds: number, writeSeconds: number): Promise<void> {
    const measuring = tracker.measure(pauseSeconds, Promise.resolve(true));
    nowMs += 1000 * writeSeconds;
    await measuring;
  }

  it('counts the pause and the write, and only the time in which the job trains', async () => {
    const tracker = await newRank0();
    await save(tracker, 0.5, 1.5);
    train(tracker, 398);
    nowMs += 500;
    assert.equal(tracker.nextExtra, undefined);
    tracker.lostWorker();
    nowMs += 1e6;
    await tracker.begin(false, defaultStorage);
    assert.deepEqual(tracker.nextExtra, { intervalSeconds: 40, costSeconds: 2 });
  });

  it('leaves the next rank 0 most of its time, in few writes', async () => {
    const lost = await newRank0();
    await save(lost, 2, 0);
    train(lost, 10_000);
    const { intervalSeconds } = (await newRank0()).nextExtra!;
    assert.ok(Math.sqrt(2 * 2 * 8000) <= intervalSeconds && intervalSeconds <= 200, String(intervalSeconds));
    assert.ok(writes.length < 40, String(writes.length));
  });

  it('keeps its losses through a stop, which is no loss itself, and leaves no file when the job finishes', async () => {
    await newRank0();
    await (await newRank0()).close();
    const last = await newRank0();
    await settled();
    assert.equal((await readLosses({ directory, jobUid: 'job' }, defaultStorage)).losses, 1);
    await last.finish();
    assert.deepEqual(readdirSync(`${directory}/job`), []);
  });

  it('starts anew from a damaged record, and works without being able to store it', async () => {
    await newRank0();
    await settled();
    writeFileSync(`${directory}/job/losses.json`, '{"losses":');
    const tracker = await newRank0({ ...defaultStorage, write: () => Promise.reject(new Error('read-only')) });
    assert.equal(tracker.nextExtra, undefined);
    tracker.lostWorker();
    await tracker.begin(false, defaultStorage);
    assert.deepEqual(tracker.nextExtra, { intervalSeconds: 0, costSeconds: 0 });
  });
});
