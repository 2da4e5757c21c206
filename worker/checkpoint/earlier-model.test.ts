import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, utimesSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { defaultStorage } from '../io/storage/open-storage.ts';
import { finishedModel } from './earlier-model.ts';
import { keepModel } from './replaced-models.ts';

describe('the model of an earlier job', () => {
  let directory: string;
  let location: string;
  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'hayate-earlier-'));
    location = join(directory, 'models/team/sft');
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  function write(file: string, content: object): void {
    mkdirSync(dirname(join(directory, file)), { recursive: true });
    writeFileSync(join(directory, file), JSON.stringify(content));
  }
  function startJob(uid: string, startedSeconds: number, namespace = 'team'): void {
    write(`${uid}/job.json`, { name: 'sft', namespace, uid });
    utimesSync(join(directory, uid, 'job.json'), startedSeconds, startedSeconds);
  }
  function finishJob(uid: string): void {
    write('models/team/sft/config.json', {});
    write(`${uid}/2/result.json`, { final: { model: location } });
  }
  const find = (name = 'sft', { own = 'dpo', exportsModel = true } = {}) =>
    finishedModel(name, { directory, job: { name: own, namespace: 'team', uid: 'own' }, exportsModel }, defaultStorage);
  async function assertRefused(finding: ReturnType<typeof find>, message: RegExp): Promise<void> {
    const found = await finding;
    assert.match('problem' in found ? found.problem : 'found', message);
  }

  it('is found once the job has finished', async () => {
    startJob('a', 1);
    write('a/1/step-5.safetensors', {});
    await assertRefused(find(), /^job sft has not finished: .* add \{ name: sft \} to spec.dependsOn$/);
    finishJob('a');
    assert.deepEqual(await find(), { location, jobUid: 'a' });
  });

  it('is not that of an older job while one of the same name runs, unless training has begun', async () => {
    startJob('b', 1);
    finishJob('b');
    startJob('a', 2);
    await assertRefused(find(), /has not finished: .* or name \S+sft for the model of an older job/);
    write('own/1/step-5.safetensors', {});
    assert.deepEqual(await find(), { location });
  });

  it('is that of the very job that was awaited, unless a later job has replaced it without keeping it', async () => {
    const job = { name: 'dpo', namespace: 'team', uid: 'own' };
    const request = { directory, job, dependencies: [{ name: 'sft', uid: 'a' }], exportsModel: true };
    const findAwaited = () => finishedModel('sft', request, defaultStorage);
    startJob('a', 1);
    finishJob('a');
    for (const file of ['models/team/sft/config.json', 'a/2/result.json']) utimesSync(join(directory, file), 2, 2);
    startJob('b', 3);
    assert.deepEqual(await findAwaited(), { location, jobUid: 'a' });
    write('models/team/sft/config.json', {});
    await assertRefused(findAwaited(), /job sft \(UID a\).* is gone: a later job of that name has replaced it/);
    await keepModel(directory, { name: 'sft', namespace: 'team', uid: 'a' }, defaultStorage, () => {});
    assert.deepEqual(await findAwaited(), { location: join(directory, 'a/model'), jobUid: 'a' });
    finishJob('b');
    rmSync(join(directory, 'a'), { recursive: true });
    await assertRefused(findAwaited(), /the result of job sft \(UID a\), which this job has waited for, is gone/);
  });

  it('is refused if the export failed', async () => {
    startJob('a', 1);
    write('a/1/result.json', { final: {} });
    await assertRefused(find(), /could not export its model; run hayate export sft/);
  });

  it('is never that of another namespace', async () => {
    startJob('a', 1, 'other');
    finishJob('a');
    await assertRefused(find(), /no earlier job sft of namespace team/);
    for (const name of ['other/sft', '../other/sft', '..']) await assertRefused(find(name), /a job of namespace team/);
  });

  it('may be evaluated under the same name, but not replaced', async () => {
    startJob('a', 1);
    finishJob('a');
    await assertRefused(find('sft', { own: 'sft' }), /would replace the model that it starts from/);
    assert.deepEqual(await find('sft', { own: 'sft', exportsModel: false }), { location, jobUid: 'a' });
  });
});
