import assert from 'node:assert/strict';
import { cpSync, globSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { readLosses } from '../../worker/checkpoint/losses.ts';
import { defaultStorage } from '../../worker/io/storage/open-storage.ts';
import { fixtures, hayate } from './saved-jobs.ts';

/*
 * Commit 8464a005 ran the job in lost-work/ on WebAssembly, with fixtures/jobs/base and text-jobs/labels.jsonl. The job
 * trained on 22 of the 30 rows, lost its worker once, and saved an extra checkpoint of step 1. Never edit these files.
 */
const saved = path.join(import.meta.dirname, 'lost-work');
const root = path.resolve(import.meta.dirname, '../..');

describe('A saved job that has lost a worker', () => {
  const [jobUid] = readdirSync(path.join(saved, 'checkpoints')) as [string];
  let work: string;
  const inWork = (file: string) => path.join(work, file);
  beforeEach(() => {
    work = mkdtempSync(path.join(tmpdir(), 'hayate-lost-work-'));
    cpSync(saved, work, { recursive: true });
    cpSync(inWork('checkpoints'), inWork('.hayate/volume/checkpoints'), { recursive: true });
    cpSync(path.join(fixtures, 'jobs/base'), inWork('base'), { recursive: true });
    cpSync(path.join(import.meta.dirname, 'text-jobs/labels.jsonl'), inWork('labels.jsonl'));
    const adapterConfig = inWork('adapter/adapter_config.json');
    writeFileSync(adapterConfig, readFileSync(adapterConfig, 'utf8').replace('/tmp/hayate-saved-files', work));
  });
  afterEach(() => rmSync(work, { recursive: true, force: true }));

  it('still knows that loss, and the cost of a checkpoint', async () => {
    const record = await readLosses({ directory: inWork('checkpoints'), jobUid }, defaultStorage);
    assert.deepEqual([record.losses, record.costsSeconds.length], [1, 1]);
  });

  it('resumes from its extra checkpoint, with the stored use of its sources', async () => {
    const settings = [`checkpoint.resumeFrom=${jobUid}`, 'training.steps=3'].flatMap((setting) => ['--set', setting]);
    await hayate(root, work, 'run', 'lost.yaml', ...settings);
    const [resultFile] = globSync(inWork('.hayate/volume/checkpoints/*/1/result.json')) as [string];
    assert.equal(JSON.parse(readFileSync(resultFile, 'utf8')).final.trained.steps, 2);
  });

  it('tells an evaluation of its export which rows it has trained on', async () => {
    await hayate(root, work, 'evaluate', 'lost.yaml', '--model', './adapter', '--data', 'labels.jsonl');
    const [rowsFile] = globSync(inWork('.hayate/volume/checkpoints/*/rows.jsonl')) as [string];
    const lines = readFileSync(rowsFile, 'utf8').trimEnd().split('\n');
    const trained = lines.filter((line) => JSON.parse(line).trained);
    assert.deepEqual([trained.length, lines.length], [22, 30]);
  });
});
