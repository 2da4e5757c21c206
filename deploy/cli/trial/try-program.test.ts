import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type Manifest, readManifests } from '../manifest.ts';
import { tryProgram } from './try-program.ts';

describe('a program that is validated', () => {
  it('finds nothing at a relative path, as in a worker, and says what to write', async () => {
    const folder = mkdtempSync(join(tmpdir(), 'hayate-test-'));
    // The tests run in a folder that has this file.
    writeFileSync(join(folder, 'train.mjs'), `import fs from 'node:fs';\nfs.readFileSync('package.json');`);
    const training = { program: { module: './train.mjs' }, globalBatchSize: 2, steps: 1 };
    const job = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name: 'reads' } };
    const text = JSON.stringify({ ...job, spec: { workers: { replicas: 1 }, training } });
    const { jobs } = readManifests([{ path: join(folder, 'job.json'), text }], () => true);
    const before = process.cwd();
    const options = { workspaceBytes: 0, readsData: true };
    const answer = await tryProgram(jobs[0] as Manifest, [], options, new AbortController().signal);
    assert.ok(!answer.ok);
    assert.match(answer.problem, /ENOENT.*write new URL\('package\.json', import\.meta\.url\) \(at .*train\.mjs:2/);
    assert.equal(process.cwd(), before);
    rmSync(folder, { recursive: true });
  });
});
