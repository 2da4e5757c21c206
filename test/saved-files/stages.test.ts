import assert from 'node:assert/strict';
import { cpSync, globSync, mkdtempSync, readFileSync, realpathSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { version } from '@hayate/crds/version.ts';
import { readSafetensors, relativeError } from '../../worker/models/hugging-face/testing/fine-tune.ts';
import { fixtures, hayate } from './saved-jobs.ts';

/* In text-jobs/, release 0.8.0 has trained the adapter `stage` on the whole model of `chats`. */
const saved = path.join(import.meta.dirname, 'text-jobs');
/* In replaced-models/, 0.9.0 has run `chats`, `stage` and `chats` again. It has merged `stage` before that last run. */
const replaced = path.join(import.meta.dirname, 'replaced-models');
/* In rerun/, release 0.9.0 has run the same three jobs. `stage` has its checkpoint of step 3, and its final adapter. */
const rerun = path.join(import.meta.dirname, 'rerun');
const root = path.resolve(import.meta.dirname, '../..');
const readJson = (file: string) => JSON.parse(readFileSync(file, 'utf8'));

describe('A stage whose first job runs again', () => {
  let work: string;
  const at = (...parts: string[]) => path.join(work, ...parts);
  const volume = (...parts: string[]) => at('.hayate/volume/checkpoints', ...parts);
  const uidOf = (name: string) =>
    globSync(volume('*/job.json'))
      .map(readJson)
      .find((job) => job.name === name).uid as string;
  const baseOf = (folder: string) => realpathSync(readJson(`${folder}/adapter_config.json`).base_model_name_or_path);
  const weightsIn = (folder: string) => readFileSync(path.join(folder, 'model.safetensors'));
  const run = (...args: string[]) => hayate(root, work, 'run', ...args);
  const rerunChats = () => run('chats.yaml', '--set', 'training.parameters.learningRate=0.1');
  async function exportStage(output: string, flag: string): Promise<string> {
    await hayate(root, work, 'export', volume(uidOf('stage')), flag, '--output', output);
    return at(output, uidOf('stage'));
  }
  beforeEach(() => {
    work = realpathSync(mkdtempSync(path.join(tmpdir(), 'hayate-stages-')));
    for (const name of ['chats.yaml', 'stage.yaml', 'chats.jsonl']) cpSync(path.join(saved, name), at(name));
    cpSync(path.join(fixtures, 'jobs/base'), at('base'), { recursive: true });
  });
  afterEach(() => rmSync(work, { recursive: true, force: true }));

  it('merges as before if 0.8.0 has saved it, and its adapter names the model that it has trained on', async () => {
    cpSync(path.join(saved, 'checkpoints'), volume(), { recursive: true });
    const kept = volume(uidOf('chats'), 'model');
    const trainedOn = weightsIn(volume('models/default/chats'));
    const merged = weightsIn(await exportStage('before', '--merge'));
    await rerunChats();
    assert.ok(!weightsIn(volume('models/default/chats')).equals(trainedOn));
    assert.ok(weightsIn(await exportStage('after', '--merge')).equals(merged));
    assert.equal(baseOf(await exportStage('adapter', '--adapter')), kept);
    assert.ok(weightsIn(kept).equals(trainedOn));
  });

  it('merges with the kept model in saved files, and never takes the new model once that is deleted', async () => {
    cpSync(path.join(replaced, 'checkpoints'), volume(), { recursive: true });
    const [first] = readJson(volume('replaced/default/chats.json')).jobUids as [string];
    assert.ok(!weightsIn(volume('models/default/chats')).equals(weightsIn(volume(first, 'model'))));
    assert.ok(weightsIn(await exportStage('merged', '--merge')).equals(weightsIn(path.join(replaced, 'merged'))));
    assert.equal(baseOf(await exportStage('adapter', '--adapter')), volume(first, 'model'));

    rmSync(volume(first), { recursive: true });
    const orphan = readJson(path.join(await exportStage('orphan', '--adapter'), 'adapter_config.json'));
    assert.equal(orphan.base_model_name_or_path, volume(first, 'model'));
    await assert.rejects(exportStage('failed', '--merge'), new RegExp(`${first}/model, but its file \\S+ is missing`));
  });

  it('resumes from release 0.9.0 to the same adapter, and a further run keeps the model of that release', async () => {
    cpSync(path.join(rerun, 'checkpoints'), volume(), { recursive: true });
    const [first] = readJson(volume('replaced/default/chats.json')).jobUids as [string];
    const second = weightsIn(volume('models/default/chats'));
    await rerunChats();
    const [, secondUid] = readJson(volume('replaced/default/chats.json')).jobUids as [string, string];
    assert.ok(weightsIn(volume(secondUid, 'model')).equals(second));

    const adapter = () => readSafetensors(volume('models/default/stage/adapter_model.safetensors'));
    const expected = await adapter();
    rmSync(volume('models/default/stage'), { recursive: true });
    await run('stage.yaml', '--set', `checkpoint.resumeFrom=${uidOf('stage')}`);
    assert.equal(baseOf(volume('models/default/stage')), volume(first, 'model'));
    for (const [key, { data }] of Object.entries(await adapter()))
      assert.ok(relativeError(data, expected[key]!.data) < 1e-4, key);
  });

  it('exports an adapter whose base a rerun leaves as it is, and finds that base in models/ once it is deleted @slow', async () => {
    await run('chats.yaml');
    await run('stage.yaml');
    const kept = volume(uidOf('chats'), 'model');
    const latest = volume('models/default/chats');
    assert.equal(baseOf(await exportStage('adapter', '--adapter')), kept);
    assert.equal(statSync(`${kept}/model.safetensors`).ino, statSync(`${latest}/model.safetensors`).ino);
    const merged = weightsIn(await exportStage('before', '--merge'));
    rmSync(kept, { recursive: true });
    assert.ok(weightsIn(await exportStage('after', '--merge')).equals(merged));
    await run('stage.yaml', '--set', 'checkpoint.resumeFrom=stage', '--set', 'training.steps=7');
    assert.equal(baseOf(volume('models/default/stage')), latest);
  });

  it('names that job in its report if it is a program with initialWeights, also after a resume @slow', async () => {
    for (const name of ['plain.yaml', 'plain.js', 'samples.js']) cpSync(path.join(fixtures, 'jobs', name), at(name));
    const next = `import program from './plain.js';\nexport default { ...program, initialWeights: 'job:plain' };\n`;
    writeFileSync(at('next.js'), next);
    writeFileSync(at('next.yaml'), readFileSync(at('plain.yaml'), 'utf8').replaceAll('plain', 'next'));
    await run('plain.yaml');
    const first = uidOf('plain');
    const { weightsDigest } = readJson(volume(first, '1/result.json')).final;
    const fact = `the model of job plain (UID ${first}, weights ${weightsDigest})`;
    const report = () => readFileSync(volume('models/default/next/index.html'), 'utf8');
    await run('next.yaml');
    assert.ok(report().includes(fact));
    await run('plain.yaml', '--set', 'training.seed=7');
    await run('next.yaml', '--set', 'checkpoint.resumeFrom=next', '--set', 'training.epochs=2');
    assert.ok(report().includes(fact));
  });

  it('resumes on the best model that it has trained on, which it names by its folder @slow', async () => {
    await run('chats.yaml');
    const first = uidOf('chats');
    const onBest = ['stage.yaml', '--set', `training.parameters.model=${volume('models/default/chats/best')}`];
    await run(...onBest);
    await rerunChats();
    await run(...onBest, '--set', 'checkpoint.resumeFrom=stage', '--set', 'training.steps=7');
    assert.equal(baseOf(volume('models/default/stage')), volume(first, 'model/best'));
  });

  it('resumes on the model that it has trained on, and its card says what has made it @slow', async () => {
    writeFileSync(at('base/README.md'), '---\nlicense: mit\n---\n');
    await run('chats.yaml');
    await run('stage.yaml');
    const first = uidOf('chats');
    const { weightsDigest } = readJson(volume(first, '1/result.json')).final;
    await rerunChats();
    const exported = volume('models/default/stage');
    assert.equal(baseOf(exported), volume(first, 'model'));
    const settings = ['checkpoint.resumeFrom=stage', 'training.steps=7', 'communication.gradientPrecision=BFloat16'];
    await run('stage.yaml', ...settings.flatMap((setting) => ['--set', setting]));
    assert.equal(baseOf(exported), volume(first, 'model'));
    const card = readFileSync(path.join(exported, 'README.md'), 'utf8');
    for (const text of [
      `job chats (UID ${first}, weights ${weightsDigest})`,
      `| Hayate version | ${version} |`,
      '| communication.gradientPrecision | BFloat16 |',
      'base_model_license: "mit"',
    ])
      assert.ok(card.includes(text), `${text} is not in\n${card}`);
    assert.match(card, /\| digest of each data source \| [0-9a-f]{12} \|/);
    assert.ok(!card.includes(work));
  });
});
