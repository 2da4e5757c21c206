import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { cpSync, globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { openFile } from '../data/files/files.ts';
import { readRows } from '../data/files/rows.ts';
import { createScope, withScope } from '../data/scope.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { defaultStorage } from '../io/storage/open-storage.ts';
import { trainedModel, writeModel } from '../models/export/write-model.ts';
import { fixture, logitsOf, start } from '../models/hugging-face/testing/fine-tune.ts';
import { transformersPython } from '../models/hugging-face/testing/python.ts';
import type { IndexedDataset } from '../program/define.ts';
import { type BuiltinName, loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';
import { trainSingleRank } from '../step/testing/train-single-rank.ts';

interface Written {
  files: { path: string; rows: Record<string, unknown>[]; names: string[] | null }[];
  images: { names: string[]; labels: number[] };
}

describe('the built-in programs, compared with datasets and transformers @long', function () {
  this.timeout(900_000);
  let folder: string;
  let written: Written;
  let interpreter: string;
  const python = (...args: string[]) => {
    const script = join(import.meta.dirname, 'testing/datasets_reference.py');
    return JSON.parse(execFileSync(interpreter, [script, ...args], { encoding: 'utf8', stdio: 'pipe' }));
  };
  const edit = (file: string, settings: object) =>
    writeFileSync(file, JSON.stringify({ ...JSON.parse(readFileSync(file, 'utf8')), ...settings }));

  before(() => {
    interpreter = transformersPython();
    folder = mkdtempSync(join(tmpdir(), 'hayate-peers-'));
    written = python('write', folder);
    for (const model of ['bert-classifier', 'vit', 'resnet', 'llama3'])
      cpSync(fixture(model), join(folder, model), { recursive: true });
    writeFileSync(join(folder, 'llama3/chat_template.jinja'), '{% for m in messages %}{{ m.content }}.{% endfor %}');
    writeFileSync(join(folder, 'llama3/generation_config.json'), '{"eos_token_id": [0, 28]}');
    const words = ['[PAD]', '[UNK]', '[CLS]', '[SEP]', '[MASK]', 'plain', 'a', 'b', ',', '"', 'quote', 'two', 'lines'];
    python('tokenizer', join(folder, 'bert-classifier'), ...words);
    // These settings of the base models do not describe a model that Hayate has trained.
    for (const model of ['bert-classifier', 'vit', 'resnet'])
      edit(join(folder, model, 'config.json'), { problem_type: 'multi_label_classification' });
    for (const model of ['vit', 'resnet']) edit(join(folder, model, 'preprocessor_config.json'), { resample: 3 });
  });
  after(() => rmSync(folder, { recursive: true }));

  async function open(name: BuiltinName, model: string, data: string, more: object = {}) {
    const program = await loadBuiltin(name);
    const parameters = parseParameters(program, { model: join(folder, model), data, validationData: data, ...more });
    const dataset = (await withScope(createScope(), () => program.data({ parameters } as never))) as IndexedDataset;
    const samples = await Array.fromAsync({ length: dataset.numSamples }, (_, at) => dataset.getItem(at, Math.random));
    const labels = samples.map(({ y }) => dataset.classes?.[(y as Int32Array)[0]!]);
    return { program, parameters, samples, labels, classes: dataset.classes };
  }

  it('read the rows and the class names of each format', async () => {
    for (const { path, rows, names } of written.files) {
      const options = { columns: Object.keys(rows[0]!), sampleBy: 'line', skip: assert.ifError } as const;
      const values = await Array.fromAsync(readRows(openFile(path), options), ({ value }) => value);
      const asText = (row: object) => Object.fromEntries(Object.entries(row).map(([key, cell]) => [key, String(cell)]));
      assert.deepEqual(values, path.endsWith('.csv') ? rows.map(asText) : rows, path);
      if (!('label' in rows[0]!)) continue;
      const { labels, classes } = await open('text-classification', 'bert-classifier', path);
      assert.deepEqual(
        labels,
        rows.map(({ label }) => names?.[label as number] ?? String(label)),
        path,
      );
      if (names !== null) assert.deepEqual(classes, names);
    }
    const { classes, labels } = await open('image-classification', 'vit', join(folder, 'images'));
    assert.deepEqual([classes, labels], [written.images.names, written.images.labels.map((at) => classes![at])]);
  });

  it('train the same tokens from each format, or refuse it with the remedy', async () => {
    for (const { path } of written.files.filter(({ rows }) => !('label' in rows[0]!))) {
      const name = basename(path).includes('pairs') ? 'dpo' : 'causal-lm';
      const samplesOf = async (file: string) => (await open(name, 'llama3', file)).samples;
      const reference = join(folder, basename(path).replace(/^json-|\..*/g, '') + '.jsonl');
      if (/(chats|pairs)\.csv$/.test(path)) await assert.rejects(samplesOf(path), /with to_json or to_parquet/, path);
      else assert.deepEqual(await samplesOf(path), await samplesOf(reference), path);
    }
    await assert.rejects(open('causal-lm', 'llama3', join(folder, 'arrow')), /with to_parquet/);
  });

  const stripes = join(import.meta.dirname, '../../deploy/examples/stripes/validation');
  for (const [model, lora] of [['bert-classifier'], ['bert-classifier', {}], ['vit'], ['resnet']] as const)
    it(`export ${model}${lora ? ' with merged LoRA' : ''} so that a pipeline has the job's probabilities`, async () => {
      const isText = model === 'bert-classifier';
      const task = isText ? 'text-classification' : 'image-classification';
      const named = written.files[0]!;
      const more = { learningRate: 0.01, lora, ...(!isText && { augment: false }) };
      const { program, parameters, samples, classes } = await open(task, model, isText ? named.path : stripes, more);
      const engine = await openTestEngine('wasm');
      const { training, state } = await start(program, engine, parameters, { batchSize: 1 });
      const trained = { ...state, ...(await trainSingleRank(training, { state, steps: 6 })).finished.state };
      const exported = mkdtempSync(join(folder, 'export-'));
      await writeModel(exported, trainedModel(training.model, trained), ['huggingface'], defaultStorage, {
        merge: Boolean(lora),
      });
      const inputs = isText ? named.rows.map(({ text }) => String(text)) : globSync(join(stripes, '*/*')).sort();
      const expected: Record<string, number>[] = python('classify', task, exported, ...inputs);
      assert.equal(expected.length, samples.length);
      let largestError = 0;
      for (const [at, { x, y }] of samples.entries()) {
        const feeds = Object.assign({ y }, isText ? x : { x });
        const logits = await logitsOf(training, trained, feeds as never, engine);
        const sum = logits.reduce((total, logit) => total + Math.exp(logit), 0);
        const errors = classes!.map((name, label) => Math.abs(Math.exp(logits[label]!) / sum - expected[at]![name]!));
        largestError = Math.max(largestError, ...errors);
      }
      // Resized pixels differ slightly from Pillow's, see worker/data/image/pipeline.test.ts.
      assert.ok(largestError < (isText ? 1e-6 : 3e-3), String(largestError));
    });
});
