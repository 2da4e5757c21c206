import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { validateJob } from '../../../worker/inspect/validate.ts';
import { datasets } from './datasets.ts';
import { losses } from './losses.ts';
import { models } from './models.ts';

/** The programs that really validate on training samples. */
const overlapping = ['XOR', 'a random part of the training data as validation'];
/** A few duplicates may or may not end up in both parts. */
const mayOverlap = 'a split with a few duplicates';

describe('hayate validate accepts an ordinary program', () => {
  let folder: string;
  before(() => (folder = mkdtempSync(join(tmpdir(), 'hayate-ordinary-'))));
  after(() => rmSync(folder, { recursive: true }));

  for (const [group, programs] of Object.entries({ models, losses, datasets }))
    for (const [at, name] of Object.keys(programs).entries())
      it(name, async () => {
        const module = join(folder, `${group}-${at}.mjs`);
        const source = `import { ${group} } from '${import.meta.resolve(`./${group}.ts`)}';
          export default { ...${group}['${name}'], optimizer: () => ({ kind: 'adam', learningRate: 0.01 }) };`;
        writeFileSync(module, source);
        const training = { program: { module }, globalBatchSize: 8, steps: 2 };
        const job = {
          name: 'job',
          namespace: 'default',
          spec: trainingJobSpec.parse({ workers: { replicas: 1 }, training }),
        };
        const run = { job, cwd: folder, volume: folder, env: process.env, onRunning() {}, onActivity() {} };
        const { skipped, overlap } = await validateJob(run);
        assert.deepEqual(skipped, []);
        if (group === 'datasets' && name !== mayOverlap)
          assert.equal(overlap !== undefined, overlapping.includes(name), overlap);
      });
});
