import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { cpSync, existsSync, globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { decodeLayout, formatVersion, headBytes } from '../../worker/checkpoint/format.ts';
import {
  exportTo,
  finalStep,
  fixtures,
  hayate,
  type JobName,
  jobNames,
  predict,
  releases,
  type SavedPredictions,
  savedStep,
} from './saved-jobs.ts';

const root = path.resolve(import.meta.dirname, '../..');
const readJson = (file: string) => JSON.parse(readFileSync(file, 'utf8'));
const metadataOf = (bytes: Buffer) => JSON.parse(bytes.toString('utf8', 8, headBytes(bytes))).__metadata__;

function assertClose(actual: number[][], expected: number[][], tolerance: number): void {
  assert.equal(actual.flat().length, expected.flat().length);
  const error = Math.max(...actual.flat().map((value, at) => Math.abs(value - expected.flat()[at]!)));
  assert.ok(error < tolerance, `${JSON.stringify(actual)} instead of ${JSON.stringify(expected)}`);
}

/** The paths of all keys in a JSON value, such as `history.spans.loss`. The items of a list share their paths. */
function keyPaths(value: unknown, prefix = ''): string[] {
  if (Array.isArray(value)) return value.flatMap((item) => keyPaths(item, prefix));
  if (typeof value !== 'object' || value === null) return [];
  return Object.entries(value).flatMap(([key, inner]) => [prefix + key, ...keyPaths(inner, `${prefix}${key}.`)]);
}

describe('The saved files', () => {
  it('include checkpoints of the current format', () => {
    const files = globSync(path.join(fixtures, '*/checkpoints/*/1/step-*.safetensors'));
    const versions = files.map((file) => metadataOf(readFileSync(file)).formatVersion);
    assert.ok(versions.includes(formatVersion), `save files of format ${formatVersion} with write.ts`);
  });
});

for (const release of releases)
  describe(`The files that ${release} has saved`, () => {
    const saved = path.join(fixtures, release);
    const predictions: Record<JobName, SavedPredictions> = readJson(path.join(saved, 'predictions.json'));
    const jobFiles = globSync(path.join(saved, 'checkpoints/*/job.json')).map(readJson);
    const uidOf = (name: JobName): string => jobFiles.find((job) => job.name === name).uid;
    let work: string;
    const volume = (...parts: string[]) => path.join(work, '.hayate/volume/checkpoints', ...parts);
    const checkpointOf = (name: JobName) => volume(uidOf(name), `1/step-${savedStep}.safetensors`);
    const resume = (...names: JobName[]) =>
      hayate(root, work, 'run', ...names.map((name) => `${name}.yaml`), '--set', 'memory=null');

    beforeEach(() => {
      work = mkdtempSync(path.join(tmpdir(), 'hayate-saved-'));
      cpSync(path.join(fixtures, 'jobs'), work, { recursive: true });
      cpSync(path.join(saved, 'checkpoints'), volume(), { recursive: true });
      for (const name of jobNames) {
        const manifest = path.join(work, `${name}.yaml`);
        const text = readFileSync(manifest, 'utf8');
        writeFileSync(manifest, text.replace('  checkpoint:\n', `$&    resumeFrom: ${uidOf(name)}\n`));
      }
    });
    afterEach(() => rmSync(work, { recursive: true, force: true }));

    // Some parts of a header are parsed leniently, and would lose a key without an error.
    it('keep every key of their headers', () => {
      const files = globSync(path.join(saved, 'checkpoints/**/*.safetensors'));
      assert.ok(files.length > jobNames.length);
      for (const file of files) {
        const bytes = readFileSync(file);
        const layout = decodeLayout(bytes);
        assert.ok(layout.ok, `${file}: ${layout.ok || layout.reason}`);
        const decoded = new Set(keyPaths({ ...layout.value, state: layout.value.tensors }));
        const lost = keyPaths(JSON.parse(metadataOf(bytes).hayate)).filter((key) => !decoded.has(key));
        assert.deepEqual(lost, [], file);
      }
    });

    for (const name of jobNames)
      it(`export the model of the ${name} checkpoint`, async () => {
        const base = name === 'lora' ? ['--base-model', './base'] : [];
        const folder = await exportTo(root, path.join(work, 'exported'), checkpointOf(name), ...base);
        assertClose(await predict(root, folder, name), predictions[name].saved, 1e-5);
      });

    it('predict as they did from an export with masks', async () => {
      assertClose(await predict(root, path.join(saved, 'export'), 'masked'), predictions.masked.final, 1e-6);
    });

    // The final model depends on the optimizer's state, the schedule and the position in the data too. The jobs run
    // without sharding, which needs XLA.
    it('resume, and train the models that the uninterrupted jobs trained', async () => {
      const names = jobNames.filter((name) => name !== 'masked');
      const output = await resume(...names);
      // Only the absolute paths in the parameters differ, because the jobs run in another folder.
      const moved =
        /^lora: warning: .*, but (training\.parameters\.(model|data|validationData) has changed[;.] )+The job/;
      const warnings = output.split('\n').filter((line) => line.includes(': warning: ') && !moved.test(line));
      // These two jobs validate on rows that their training cannot predict, so their saved best step stays 0.
      assert.deepEqual(warnings.map((line) => line.replace(/: no validation had .*/, '')).sort(), [
        'lora: warning: training did not help',
        'plain: warning: training did not help',
      ]);
      const trainedSteps = globSync(volume('*/1/result.json')).map((file) => readJson(file).final.trained.steps);
      assert.deepEqual(trainedSteps, Array(names.length).fill(finalStep - savedStep));
      for (const name of names) {
        const folder = await exportTo(root, path.join(work, `final-${name}`), name, '--step', String(finalStep));
        assertClose(await predict(root, folder, name), predictions[name].final, 1e-3);
      }
    });

    it('are refused and kept, if their format has an unknown version', async () => {
      const file = checkpointOf('nested');
      const bytes = readFileSync(file);
      const header = bytes.subarray(0, headBytes(bytes));
      const { sha256, formatVersion: version } = metadataOf(bytes);
      const digestAt = header.indexOf(sha256);
      header.write('"formatVersion":"X"', header.indexOf(`"formatVersion":"${version}"`));
      header.write('0'.repeat(64), digestAt);
      header.write(createHash('sha256').update(header).digest('hex'), digestAt);
      writeFileSync(file, bytes);

      await assert.rejects(resume('nested'), /has format version 'X'[^]*CheckpointFormatUnsupported/);
      await assert.rejects(exportTo(root, path.join(work, 'exported'), file), /has format version 'X'/);
      assert.ok(existsSync(file));
    });
  });
