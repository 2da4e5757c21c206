import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { systemCalls } from '../../io/storage/file-system.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { Storage } from '../../io/storage/storage.ts';
import { faultyDisk } from '../../io/storage/testing/faulty-disk.ts';
import type { StepScalars } from '../../step/step-scalars.ts';
import { Event } from './generated/event.ts';
import { TensorBoardRun } from './run.ts';

const scalarsOf = (step: number): StepScalars => ({
  timeMs: 0,
  step,
  loss: 0,
  learningRate: 0.1,
  seconds: 0.5,
  samplesPerSecond: 16,
  exposedSeconds: 0.25,
});

function eventsIn(file: string): Event[] {
  const bytes = readFileSync(file);
  const events: Event[] = [];
  for (let at = 0; at < bytes.length; ) {
    const length = Number(bytes.readBigUInt64LE(at));
    events.push(Event.decode(bytes.subarray(at + 12, at + 12 + length)));
    at += length + 16;
  }
  return events;
}

describe('TensorBoard event files', () => {
  let directory: string;
  let failures: string[];
  beforeEach(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-board-'));
    failures = [];
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  const open = (steps: number, storage: Storage = defaultStorage, uid = 'a') =>
    new TensorBoardRun({
      config: {
        job: { uid, namespace: 'team', name: 'net', attempt: 1 },
      },
      steps,
      directory,
      step: 0,
      now: () => new Date('2026-01-01'),
      storage,
      onFailure: (message) => failures.push(message),
    });
  const stepsIn = (runPath: string) =>
    readdirSync(path.join(directory, runPath))
      .filter((name) => name.includes('tfevents'))
      .flatMap((name) => eventsIn(path.join(directory, runPath, name)))
      .flatMap(({ summary, step }) => (summary === undefined ? [] : [step]));

  it('contain every step of a short run, and at most 10,000 of a long one, including the last', async () => {
    const short = open(3);
    for (const step of [1, 2, 3]) short.stepped(scalarsOf(step));
    await short.close();
    assert.deepEqual(stepsIn('team/net'), [1, 2, 3]);
    const long = open(25_000, defaultStorage, 'b');
    for (let step = 1; step <= 25_000; step++) long.stepped(scalarsOf(step));
    await long.close();
    const kept = stepsIn('team/net.2');
    assert.deepEqual([kept.length, kept[0], kept[1], kept.at(-1)], [8334, 3, 6, 25_000]);
  });

  it('separate jobs with the same name', async () => {
    for (const uid of ['a', 'b', 'a', 'c']) await open(3, defaultStorage, uid).close();
    const found = readdirSync(path.join(directory, 'team'), { recursive: true }) as string[];
    const files = found.filter((name) => name.includes('tfevents')).sort();
    assert.deepEqual(files, [
      'net.2/events.out.tfevents.000001.b',
      'net.3/events.out.tfevents.000001.c',
      'net/events.out.tfevents.000001.a',
      'net/events.out.tfevents.000002.a',
    ]);
  });

  it('have no gap after a temporarily full disk, which is reported once', async () => {
    let capacity = 150;
    const full = Object.assign(new Error('no space left'), { code: 'ENOSPC' });
    const small = faultyDisk({
      async open(file, flags, mode) {
        const handle = await systemCalls.open(file, flags, mode);
        const write = handle.write.bind(handle) as (...args: unknown[]) => Promise<{ bytesWritten: number }>;
        const limited = async (bytes: Uint8Array, at: number, length: number, position: number) => {
          if (position >= capacity) throw full;
          return await write(bytes, at, Math.min(length, capacity - position), position);
        };
        return Object.assign(handle, { write: limited });
      },
    });
    const run = open(9, small);
    const turn = () => new Promise((resolve) => setTimeout(resolve, 5));
    for (let step = 1; step <= 8; step++) {
      run.stepped(scalarsOf(step));
      await turn();
    }
    while (failures.length === 0) await turn();
    capacity = Infinity;
    run.stepped(scalarsOf(9));
    await run.close();
    assert.deepEqual(stepsIn('team/net'), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assert.equal(failures.length, 1);
    assert.match(failures[0] ?? '', /could not write TensorBoard logs in .*: the disk is full; free space/);
  });
});
