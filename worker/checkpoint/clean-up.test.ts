import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, rmSync, utimesSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { defaultStorage } from '../storage/open-storage.ts';
import { type CleanupAction, cleanUp, cleanupAction } from './clean-up.ts';
import { beginAttempt } from './job-directory.ts';
import type { JobFile } from './jobs.ts';

const old: JobFile = {
  namespace: 'team',
  name: 'net',
  uid: 'old',
  clusterUid: 'here',
  createdTime: '2026-01-01T00:00:00Z',
  ttlSecondsAfterDeleted: 60,
};
const current = { namespace: 'team', clusterUid: 'here', createdTime: '2026-01-02T00:00:00Z', jobUids: ['mine'] };

describe("cleanup of other jobs' checkpoints", () => {
  const cases: [
    string,
    CleanupAction,
    Partial<JobFile>,
    Partial<typeof current> & { resumeFrom?: string },
    number | undefined,
  ][] = [
    ['the job is missing for the first time', 'mark', {}, {}, undefined],
    ['the TTL has not expired', 'keep', {}, {}, 59],
    ['the TTL has expired', 'delete', {}, {}, 60],
    ['the job exists', 'keep', {}, { jobUids: ['mine', 'old'] }, undefined],
    ['the job was marked by mistake', 'unmark', {}, { jobUids: ['mine', 'old'] }, 1000],
    ['the job has no TTL', 'keep', { ttlSecondsAfterDeleted: undefined }, {}, 1000],
    ['the job belongs to another cluster', 'keep', { clusterUid: 'there' }, {}, 1000],
    ['the cluster of the job is unknown', 'keep', { clusterUid: undefined }, {}, 1000],
    ['the job belongs to another namespace', 'keep', { namespace: 'others' }, {}, 1000],
    ['the job may be newer than the job list', 'keep', { createdTime: current.createdTime }, {}, 1000],
    ['resumeFrom is the URL of the job', 'keep', {}, { resumeFrom: 's3://bucket/old/' }, 1000],
    ['resumeFrom names the job', 'keep', {}, { resumeFrom: 'net' }, 1000],
  ];
  for (const [what, action, job, known, missedSeconds] of cases) {
    it(`${action}: ${what}`, () => {
      assert.equal(cleanupAction({ ...old, ...job }, { ...current, ...known }, missedSeconds), action);
    });
  }

  it('runs at every start, using the clock of the volume', async () => {
    const directory = mkdtempSync(path.join(tmpdir(), 'hayate-clean-up-'));
    try {
      const begin = (job: JobFile) => beginAttempt({ directory, jobUid: job.uid, attempt: 1 }, job, defaultStorage);
      await begin(old);
      await begin({ ...old, uid: 'kept', ttlSecondsAfterDeleted: undefined });
      const start = async () => {
        await begin({ ...old, uid: 'mine' });
        return (await cleanUp(directory, { ...current, uid: 'mine' }, defaultStorage)).map(({ uid }) => uid);
      };
      assert.deepEqual(await start(), []);
      assert.deepEqual(await start(), []);
      const since = new Date(Date.now() - 61_000);
      utimesSync(path.join(directory, 'old/job-is-deleted'), since, since);
      assert.deepEqual(await start(), ['old']);
      assert.deepEqual(readdirSync(directory).sort(), ['kept', 'mine']);
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});
