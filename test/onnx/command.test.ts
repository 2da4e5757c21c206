import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { fixtures, hayate } from '../saved-files/saved-jobs.ts';
import { differenceOf, onnxPython, runOnnx } from './runtime.ts';

const root = path.resolve(import.meta.dirname, '../..');

/** The class takes its factor from a parameter, and not from its config. */
const program = `import { csvDataset, defineTraining } from 'hayate';
export default defineTraining({
  model(tf, { factor }) {
    class Gain extends tf.layers.Layer {
      static className = 'Gain';
      call(x) { return [x].flat()[0].mul(factor); }
    }
    return tf.sequential({ layers: [tf.layers.dense({ inputShape: [1], units: 1, name: 'line' }), new Gain({})] });
  },
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  data: () => csvDataset(new URL('houses.csv', import.meta.url), { numeric: ['area'], target: 'price' }),
});`;

describe('hayate export --format onnx @e2e', () => {
  let work: string;
  const exportHouses = (...args: string[]) => hayate(root, work, 'export', 'houses', '--format', 'onnx', ...args);
  const python = async (code: string) =>
    execFileSync(await onnxPython(), ['-c', code], { cwd: work, encoding: 'utf8' });
  before(async () => {
    work = mkdtempSync(path.join(tmpdir(), 'hayate-onnx-'));
    writeFileSync(path.join(work, 'program.js'), program);
    writeFileSync(path.join(work, 'houses.csv'), 'area,price\n10,1100\n30,1300\n10,1100\n30,1300\n');
    const training = { program: { module: './program.js' }, parameters: { factor: 2 }, globalBatchSize: 4, steps: 30 };
    const manifest = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name: 'houses' } };
    writeFileSync(
      path.join(work, 'job.json'),
      JSON.stringify({ ...manifest, spec: { workers: { replicas: 1 }, training } }),
    );
    await hayate(root, work, 'run', 'job.json');
  });
  after(() => rmSync(work, { recursive: true }));

  it('asks for the program and its parameters, and then predicts in the units of the target', async () => {
    await assert.rejects(exportHouses(), /has the layer Gain, which is not built in; --program must name/);
    await assert.rejects(exportHouses('--program', 'program.js'), /other values for factor; .*--parameters/);
    assert.ok(!existsSync(path.join(work, 'houses')));
    const output = await exportHouses('--program', 'program.js', '--parameters', '{ factor: 2 }');

    // The areas 10 and 30 are one standard deviation from their mean.
    const batches = [[{ shape: [2, 1], values: [-1, 1] }]];
    const [run] = await runOnnx([{ file: path.join(work, 'houses/model.onnx'), batches }]);
    assert.equal(differenceOf(run!, [[{ shape: [2, 1], values: [1100, 1300] }]]), undefined);
    assert.partialDeepStrictEqual(JSON.parse(run!.metadata['dataset']!).csv.features, [{ mean: 20, std: 10 }]);

    assert.match(await python(output.slice(output.indexOf('import numpy'))), /1200|1199\.9/);
    const guide = readFileSync(path.join(root, 'docs/guides/programs.md'), 'utf8');
    assert.match(await python(/## Export to ONNX.*?```python\n(.*?)```/s.exec(guide)![1]!), /1200|1199\.9/);
  });

  it('points to Optimum for a Hugging Face model', async () => {
    const checkpoints = path.join(fixtures, '../sharded-experts/checkpoints');
    await assert.rejects(hayate(root, work, 'export', checkpoints, '--format', 'onnx'), /optimum-cli export onnx/);
  });
});
