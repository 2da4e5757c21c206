import assert from 'node:assert/strict';
import { mkdtempDisposableSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { recordJobs } from './runs.ts';

describe('recordJobs', () => {
  it('stores no credentials', () => {
    using run = mkdtempDisposableSync(join(tmpdir(), 'hayate-runs-'));
    const parameters: Record<string, unknown> = {
      data: ['https://user:password@host/a.jsonl?signature=abc'],
      tracking: { apiKey: 'named-like-a-secret', header: 'from-the-environment', every: 5 },
      tokenizer: 'owner/tokenizer',
    };
    const job = { metadata: { name: 'job' }, spec: { training: { parameters } } } as TrainingJob;
    recordJobs(run.path, [job], [], { HF_TOKEN: 'from-the-environment' });
    assert.deepEqual(JSON.parse(readFileSync(join(run.path, 'jobs.json'), 'utf8'))[0].parameters, {
      data: ['https://***@host/a.jsonl?***'],
      tracking: { apiKey: '***', header: '***', every: 5 },
      tokenizer: 'owner/tokenizer',
    });
  });
});
