import assert from 'node:assert/strict';
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { openEngine } from '../../engine/open.ts';
import { tf } from '../../engine/tf.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { Loss, TrainingProgram } from '../../program/define.ts';
import { applyLayers } from '../../program/layers.ts';
import { trainedModel, writeModel } from '../export/write-model.ts';
import { architectures, defineArchitecture } from './architectures/architecture.ts';
import { decoder, decoderConfig } from './architectures/decoder.ts';
import { type BuildOptions, fromConfig } from './build-model.ts';
import { fromPretrained } from './from-pretrained.ts';
import { fixture, readSafetensors, start } from './testing/fine-tune.ts';

describe('the head of a model', () => {
  let folder: string;
  before(() => openEngine('wasm'));
  beforeEach(() => (folder = mkdtempSync(join(tmpdir(), 'hayate-head-'))));
  afterEach(() => rmSync(folder, { recursive: true }));

  function copyOf(name: string, files: Record<string, unknown> = {}): string {
    const base = mkdtempSync(join(folder, 'base-'));
    cpSync(fixture(name), base, { recursive: true });
    cpSync(fixture('llama3/tokenizer.json'), join(base, 'tokenizer.json'));
    mkdirSync(join(base, '1_Pooling'));
    for (const [file, content] of Object.entries(files)) writeFileSync(join(base, file), JSON.stringify(content));
    return base;
  }

  async function exportOf(base: string, options: BuildOptions, loss: Loss = 'meanSquaredError') {
    const { build } = await fromPretrained(base);
    const program: TrainingProgram = {
      model: (tf) => build(tf, { sequenceLength: 4, ...options }),
      loss,
      optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
      data: () => [],
    };
    const { training, state } = await start(program, await openEngine('wasm'));
    const output = mkdtempSync(join(folder, 'export-'));
    await writeModel(output, trainedModel(training.model, state), ['huggingface'], defaultStorage);
    return { output, read: (file: string) => JSON.parse(readFileSync(join(output, file), 'utf8')) };
  }

  it("may be none, which exports the keys of AutoModel with the base model's pooler", async () => {
    const { output, read } = await exportOf(copyOf('bert-classifier'), { head: 'none' });
    const stored = Object.entries(await readSafetensors(fixture('bert-classifier/model.safetensors')));
    const ofBackbone = stored.flatMap(([key, tensor]) =>
      key.startsWith('bert.') ? [[key.slice('bert.'.length), tensor]] : [],
    );
    assert.deepEqual(await readSafetensors(join(output, 'model.safetensors')), Object.fromEntries(ofBackbone));
    assert.deepEqual(read('config.json').architectures, ['BertModel']);
  });

  it('decides whether the files of sentence-transformers are exported', async () => {
    const modulesOf = (...names: string[]) => names.map((name) => ({ type: `sentence_transformers.models.${name}` }));
    const files = {
      'modules.json': modulesOf('Transformer', 'Pooling'),
      '1_Pooling/config.json': { pooling_mode_cls_token: true },
    };
    const { read } = await exportOf(copyOf('bert', files), { head: 'none' });
    assert.deepEqual(Object.keys(files).map(read), Object.values(files));
    const classifier = await exportOf(copyOf('bert', files), { labels: ['a'] });
    const withDense = await exportOf(copyOf('bert', { ...files, 'modules.json': modulesOf('Dense') }), {
      head: 'none',
    });
    for (const { output } of [classifier, withDense]) assert.ok(!existsSync(join(output, 'modules.json')));
  });

  it('exports the problem type of its loss', async () => {
    const typeOf = async (loss: Loss, options: BuildOptions = {}) =>
      (await exportOf(copyOf('bert'), { labels: ['a', 'b'], ...options }, loss)).read('config.json').problem_type;
    assert.equal(await typeOf('mse'), 'regression');
    assert.equal(await typeOf({ fn: 'sigmoidCrossEntropy' }), 'multi_label_classification');
    assert.equal(await typeOf('sparseSoftmaxCrossEntropy'), undefined);
    assert.equal(await typeOf((tf, _, logits) => tf.mean(logits), { problemType: 'regression' }), 'regression');
  });

  it("gives a decoder's classifier and its tokenizer the same padding", async () => {
    for (const [tokens, id, token] of [
      [{ eos_token: '<eos>' }, 0, '<eos>'],
      [{ pad_token: '-' }, 31, '-'],
    ] as const) {
      const { read } = await exportOf(copyOf('llama3', { 'tokenizer_config.json': tokens }), { labels: ['a'] });
      assert.deepEqual([read('config.json').pad_token_id, read('tokenizer_config.json').pad_token], [id, token]);
    }
  });

  it('is added to any decoder, whose architecture must not change the outputs', () => {
    const config = {
      model_type: 'own',
      vocab_size: 8,
      hidden_size: 4,
      intermediate_size: 4,
      num_hidden_layers: 1,
      num_attention_heads: 1,
      pad_token_id: 0,
    };
    const own = { modelType: 'own', classes: { languageModel: 'OwnForCausalLM' }, config: decoderConfig };
    const shapeOf = (options: BuildOptions) =>
      fromConfig(config).build(tf, { sequenceLength: 5, ...options }).outputs[0]!.shape;
    try {
      defineArchitecture({ ...own, build: decoder });
      assert.deepEqual(shapeOf({ labels: ['a', 'b'] }), [null, 2]);
      assert.deepEqual(shapeOf({ labels: ['a', 'b'], packed: true, maxDocuments: 3 }), [null, 3, 2]);
      assert.deepEqual(shapeOf({ head: 'none' }), [null, 5, 4]);
      defineArchitecture({
        ...own,
        build(nn, settings, task) {
          const { inputs, outputs } = decoder(nn, settings, task);
          return { inputs, outputs: applyLayers(outputs, nn.multiplyBy(2)) };
        },
      });
      for (const options of [{}, { labels: ['a', 'b'] }])
        assert.throws(() => shapeOf(options), /makes its own outputs.*task.withHead.*afterHead/);
      defineArchitecture({
        ...own,
        build: (nn, settings, task) => decoder(nn, settings, task, { afterHead: [nn.multiplyBy(2)] }),
      });
      assert.deepEqual(shapeOf({}), [null, 5, 8]);
    } finally {
      architectures.delete('own');
    }
  });
});
