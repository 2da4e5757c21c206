import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, utimesSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { defaultStorage } from '../io/storage/open-storage.ts';
import { encodeCheckpoint } from './format.ts';
import { earlierJob } from './jobs.ts';
import { locateJobs } from './locate.ts';

describe('the job of a name that has saved last', () => {
  let directory: string;
  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'hayate-jobs-'));
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  function put(uid: string, step: number, content: string | Buffer, modifiedSeconds: number) {
    mkdirSync(join(directory, uid, '1'), { recursive: true });
    writeFileSync(join(directory, uid, 'job.json'), JSON.stringify({ name: 'chat', namespace: 'team', uid }));
    const file = join(directory, uid, '1', `step-${step}.safetensors`);
    writeFileSync(file, content);
    utimesSync(file, modifiedSeconds, modifiedSeconds);
  }
  function save(uid: string, step: number, time: string, modifiedSeconds: number) {
    const history = { job: 'chat', program: 'p', workers: 1, globalBatchSize: 1, time, spans: [], validations: [] };
    put(uid, step, Buffer.concat(encodeCheckpoint(uid, { step, tensors: [] }, [], { history })), modifiedSeconds);
  }
  async function assertLast(uid: string) {
    const resumed = await earlierJob(directory, { name: 'chat', namespace: 'team', uid: 'own' }, defaultStorage);
    const located = await locateJobs(directory, defaultStorage);
    assert.deepEqual([resumed?.uid, ...located.map((job) => job.uid)], [uid, uid]);
  }

  it('is found in a copy, whose files have the times of the copying', async () => {
    save('a', 5, '2026-01-01T00:00:00Z', 100);
    save('a', 10, '2026-01-03T00:00:00Z', 100);
    save('b', 20, '2026-01-02T00:00:00Z', 200);
    await assertLast('a');
  });

  it('is judged by its intact checkpoints if the newest is damaged', async () => {
    save('a', 5, '2026-01-03T00:00:00Z', 100);
    put('a', 10, 'damaged', 100);
    save('b', 20, '2026-01-02T00:00:00Z', 200);
    await assertLast('a');
  });

  it('is not passed over if none of its checkpoints can be read', async () => {
    put('a', 10, 'damaged', Date.parse('2026-01-03T00:00:00Z') / 1000);
    save('b', 20, '2026-01-02T00:00:00Z', 200);
    await assertLast('a');
  });
});
