import assert from 'node:assert/strict';
import { cpSync, globSync, mkdtempSync, readdirSync, readFileSync, realpathSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { decodeLayout } from '../../worker/checkpoint/format.ts';
import { fixtures, hayate } from './saved-jobs.ts';

/*
 * Commit b2b70663 ran the job in sources/ on WebAssembly, with fixtures/jobs/base and text-jobs/labels.jsonl. It
 * validated on two sources before step 1 and after step 6. Never edit these files.
 */
const saved = path.join(import.meta.dirname, 'sources');
const root = path.resolve(import.meta.dirname, '../..');
/** The directory in which the job ran. Its rows name their files by absolute paths. */
const savedWork = '/tmp/hayate-saved-files';

function historyOf(jobDirectory: string, step: number) {
  const layout = decodeLayout(readFileSync(path.join(jobDirectory, `1/step-${step}.safetensors`)));
  assert.ok(layout.ok && layout.value.history);
  return layout.value.history;
}

const rowsIn = (text: string): { source: number; label: string; prediction: string; loss: number }[] =>
  text
    .trimEnd()
    .split('\n')
    .map((line) => JSON.parse(line));

/** Asserts that `actual` has every field of `expected`, and every number up to the rounding of another engine. */
function assertCovers(actual: unknown, expected: unknown, name: string): void {
  if (typeof expected === 'number')
    return assert.ok(Math.abs(Number(actual) - expected) < 1e-4, `${name} is ${String(actual)} instead of ${expected}`);
  if (typeof expected !== 'object' || expected === null) return assert.equal(actual, expected, name);
  const fields = Object(actual) as Record<string, unknown>;
  if (Array.isArray(expected)) assert.equal(fields['length'], expected.length, `the length of ${name}`);
  for (const [key, value] of Object.entries(expected)) assertCovers(fields[key], value, `${name}.${key}`);
}

describe('A saved job with several sources of validation data', () => {
  const [uid] = readdirSync(path.join(saved, 'checkpoints')) as [string];
  const savedJob = path.join(saved, 'checkpoints', uid);
  const savedRows = readFileSync(path.join(savedJob, 'rows.jsonl'), 'utf8');
  let work: string;
  beforeEach(() => (work = realpathSync(mkdtempSync(path.join(tmpdir(), 'hayate-sources-')))));
  afterEach(() => rmSync(work, { recursive: true, force: true }));

  it("opens with each source's metrics, which follow from its rows", () => {
    const { validations, predictions } = historyOf(savedJob, 6);
    assert.deepEqual(predictions?.sourceNames, { 1: 'near.jsonl', 2: 'far.csv' });
    const { step, sources = {} } = validations.at(-1)!;
    assert.deepEqual([step, Object.keys(sources)], [6, ['1', '2']]);
    for (const [number, metrics] of Object.entries(sources)) {
      const rows = rowsIn(savedRows).filter(({ source }) => source === Number(number));
      const loss = rows.reduce((sum, row) => sum + row.loss, 0) / rows.length;
      const accuracy = rows.filter(({ label, prediction }) => label === prediction).length / rows.length;
      assertCovers(metrics, { loss, accuracy }, `source ${number}`);
    }
  });

  it("resumes with each source's earlier metrics, and ends with the rows of the uninterrupted job", async () => {
    const volume = path.join(work, '.hayate/volume/checkpoints');
    cpSync(saved, work, { recursive: true });
    cpSync(path.join(fixtures, 'jobs/base'), path.join(work, 'base'), { recursive: true });
    cpSync(path.join(import.meta.dirname, 'text-jobs/labels.jsonl'), path.join(work, 'labels.jsonl'));
    for (const file of ['job.json', '1/step-3.safetensors'])
      cpSync(path.join(savedJob, file), path.join(volume, uid, file));
    await hayate(root, work, 'run', 'sources.yaml', '--set', `checkpoint.resumeFrom=${uid}`);

    const [rowsFile] = globSync(path.join(volume, '*/rows.jsonl')) as [string];
    const resumedJob = path.dirname(rowsFile);
    const result = JSON.parse(readFileSync(path.join(resumedJob, '1/result.json'), 'utf8'));
    assert.equal(result.final.trained.steps, 3);
    const resumed = historyOf(resumedJob, 6);
    const uninterrupted = historyOf(savedJob, 6);
    const [beforeTraining] = historyOf(savedJob, 3).validations;
    assert.deepEqual(Object.keys(beforeTraining?.sources ?? {}), ['1', '2']);
    assert.deepEqual(resumed.validations[0], beforeTraining);
    assertCovers(resumed.validations, uninterrupted.validations, 'validations');
    assert.deepEqual(resumed.predictions?.sourceNames, uninterrupted.predictions?.sourceNames);
    assertCovers(rowsIn(readFileSync(rowsFile, 'utf8')), rowsIn(savedRows.replaceAll(savedWork, work)), 'rows');
  });
});
