import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';

const root = path.resolve(import.meta.dirname, '../..');

describe("A user's own program @e2e", function () {
  this.timeout(300_000);
  let directory: string;
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-own-program-'));
  });
  after(() => rmSync(directory, { recursive: true }));

  const write = (name: string, text: string) => writeFileSync(path.join(directory, name), text);
  const node = async (...args: string[]) => {
    const { stdout, stderr } = await promisify(execFile)(process.execPath, args, { cwd: directory });
    return stdout + stderr;
  };
  const hayate = (command: string, training: object) => {
    const spec = { workers: { replicas: 2 }, training: { globalBatchSize: 16, steps: 150, ...training } };
    const job = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name: 'own' }, spec };
    write('job.yaml', JSON.stringify(job));
    return node(path.join(root, 'deploy/cli/hayate.js'), command, 'job.yaml');
  };

  it('trains on a CSV file despite a failing callback, and its export predicts from a raw row', async () => {
    const rows = Array.from(
      { length: 80 },
      (_, at) => `${50 + at},${at % 2 ? 'Paris' : 'Lyon'},${3000 * (50 + at) + 200_000 * (at % 2)}`,
    );
    write('houses.csv', ['area,city,price', ...rows].join('\n'));
    const output = await hayate('run', {
      program: { module: path.join(import.meta.dirname, 'programs/table.ts') },
      parameters: { file: path.join(directory, 'houses.csv') },
    });
    assert.deepEqual(output.match(/own validated .*/g), ['own validated loss,mae after 150 steps']);
    assert.match(output, /onMetrics threw Error: the tracker is down/);

    await node(path.join(root, 'deploy/cli/hayate.js'), 'export', 'own');
    const script = `import { loadModel } from '${path.join(root, 'worker/api.ts')}';
const { predict } = await loadModel('own');
console.log(predict([{ area: 100, city: 'Paris' }, { city: 'Lyon', area: '60' }]).map(([price]) => Math.round(price / 1000)).join());
try { predict([{ area: 1, city: 'Lyon' }, { area: 1, city: 'Nice' }]); } catch ({ message }) { console.log(message); }`;
    assert.match(
      await node('--input-type=module', '--eval', script),
      /^500,180\ncannot predict sample 1: column city has a value ⟪'Nice'⟫/,
    );
  });

  it('is invalid with a NaN in a list of targets, unless it skips such steps', async () => {
    write('sizes.ts', 'export const numSamples: number = 500;');
    write(
      'two.ts',
      `import { applyLayers, defineTraining } from 'hayate';
import { numSamples } from './sizes.js';
export default defineTraining({
  model: (tf) => {
    const inputs = tf.input({ shape: [1] });
    return tf.model({ inputs, outputs: ['a', 'b'].map((name) => applyLayers(inputs, tf.layers.dense({ units: 1, name }))) });
  },
  loss: ['mse', 'mae'],
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  data: () => {
    const x = new Float32Array(numSamples);
    return { numSamples, x, y: [x, x.with(321, NaN)] };
  },
});`,
    );
    const program = { module: './two.ts' };
    await assert.rejects(hayate('validate', { program }), /sample 321 of data has NaN in y\.b; replace/);
    assert.match(await hayate('validate', { program, maxSkippedSteps: 9 }), /is valid[^]*warning: sample 321/);
  });
});
