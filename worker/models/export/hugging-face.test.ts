import assert from 'node:assert/strict';
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { History } from '../../checkpoint/history.ts';
import { ChatTemplate } from '../../data/chat/chat-template.ts';
import { textDataset } from '../../data/corpus/text-dataset.ts';
import { openEngine } from '../../engine/open.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { fromPretrained, type PretrainedOptions } from '../hugging-face/from-pretrained.ts';
import { fixture, readSafetensors, start } from '../hugging-face/testing/fine-tune.ts';
import { HubServer } from '../hugging-face/testing/hub-server.ts';
import { safetensorsFile } from './safetensors-format.ts';
import { trainedModel, type WriteOptions, writeModel } from './write-model.ts';

describe('a merged export', function () {
  this.timeout(60_000);
  let folder: string;
  beforeEach(() => {
    folder = mkdtempSync(join(tmpdir(), 'hayate-merge-'));
  });
  afterEach(() => rmSync(folder, { recursive: true }));
  const read = (name: string) => readFileSync(join(folder, 'merged', name));
  const readJson = (name: string) => JSON.parse(String(read(name)));

  async function untrained(model: string, options: PretrainedOptions = {}) {
    const { build } = await fromPretrained(model, options);
    const program: TrainingProgram = {
      model: (tf) => build(tf, { sequenceLength: 1, lora: {} }),
      loss: 'sparseSoftmaxCrossEntropy',
      optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
      data: () => ({ numSamples: 2, x: new Int32Array(2), y: new Int32Array(2) }),
    };
    const { training, state } = await start(program, await openEngine('wasm'));
    return trainedModel(training.model, state);
  }

  async function merge(model: string, options: PretrainedOptions = {}, output = join(folder, 'merged')) {
    await writeModel(output, await untrained(model, options), ['huggingface'], defaultStorage, { merge: true });
  }

  /** Token 31 ends a turn. Token 32 has no embedding, like the image token of Gemma 3 1B. */
  function withSpecialTokens(): string {
    const base = join(folder, 'base');
    cpSync(fixture('qwen2'), base, { recursive: true });
    const tokenizer = JSON.parse(readFileSync(fixture('llama3/tokenizer.json'), 'utf8'));
    tokenizer.added_tokens = ['-', '<image>'].map((content, at) => ({ id: 31 + at, content, special: true }));
    writeFileSync(join(base, 'tokenizer.json'), JSON.stringify(tokenizer));
    return base;
  }

  for (const [name, dtype, stored] of [
    ['qwen2', 'float32', 'F32'],
    ['qwen3', 'bfloat16', 'BF16'],
    ['mistral', 'float16', 'F16'],
  ] as const)
    it(`of an untrained adapter equals its base model, in ${dtype}`, async () => {
      await merge(fixture(name));
      assert.equal(readJson('config.json').dtype, dtype);
      assert.deepEqual(new Set(String(read('model.safetensors')).match(/(?<="dtype":")\w+/g)), new Set([stored]));
      assert.deepEqual(
        await readSafetensors(join(folder, 'merged/model.safetensors')),
        await readSafetensors(fixture(`${name}/model.safetensors`)),
      );
    });

  it('passes on the lossy settings of all its attempts, through a lossless stage', async () => {
    const history: History = {
      job: 'first',
      program: 'causal-lm',
      workers: 2,
      globalBatchSize: 2,
      time: '2026-01-01T00:00:00Z',
      spans: [],
      validations: [],
      recipe: { 'communication.gradientPrecision': 'BFloat16', seed: '1' },
      earlierLossySettings: ['communication.quantization: Int4'],
    };
    const [first, second] = [join(folder, 'first'), join(folder, 'second')];
    // The first stage exports an adapter, and the second a merged model.
    await writeModel(first, { ...(await untrained(fixture('qwen2'))), history }, ['huggingface'], defaultStorage);
    await merge(first, {}, second);
    await merge(second);
    const settings = 'communication.gradientPrecision: BFloat16, communication.quantization: Int4';
    assert.ok(String(read('README.md')).includes(`| lossy settings of earlier stages | ${settings} |`));
  });

  it("has every tokenizer file, and the user's chat template with the token that ends its turns", async () => {
    const base = withSpecialTokens();
    const copied = {
      'tokenizer.model': '\n\xff\0',
      'vocab.json': '{}',
      'merges.txt': 'a b',
      'added_tokens.json': '{}',
    };
    for (const [name, content] of Object.entries(copied)) writeFileSync(join(base, name), content, 'latin1');
    writeFileSync(join(base, 'tokenizer_config.json'), '{"chat_template": "older", "legacy": true}');
    const template = '{% for m in messages %}{{ m.content }}-{% endfor %}';
    writeFileSync(join(folder, 'own.jinja'), template);
    await merge(base, { chatTemplate: join(folder, 'own.jinja') });
    for (const [name, content] of Object.entries(copied)) assert.equal(read(name).toString('latin1'), content);
    assert.equal(String(read('chat_template.jinja')), template);
    assert.deepEqual(readJson('tokenizer_config.json'), { chat_template: template, legacy: true });
    assert.deepEqual(readJson('generation_config.json'), { eos_token_id: [0, 31] });
  });

  const named = (name: string) => `additional_chat_templates/${name}.jinja`;
  const templates = {
    'chat_template.jinja': '{% for m in messages %}{{ m.content }}{% endfor %}',
    [named('tool_use')]: 'tools{% for m in messages %}{{ m.content }}-{% endfor %}',
    [named('rag')]: 'documents',
  };

  function withNamedTemplates(): string {
    const base = withSpecialTokens();
    mkdirSync(join(base, 'additional_chat_templates'));
    for (const [name, content] of Object.entries(templates)) writeFileSync(join(base, name), content);
    return base;
  }

  it('has the named templates, stops where tool_use ends a turn, and keeps no stale template', async () => {
    const base = withNamedTemplates();
    const { tokenizer } = await fromPretrained(base);
    const template = new ChatTemplate(tokenizer.chatTemplate!, tokenizer);
    assert.deepEqual([template.render([]), template.render([], { tools: [{}] })], ['', 'tools']);
    assert.equal(
      (await fromPretrained(fixture('llama3'), { chatTemplate: base })).tokenizer.chatTemplate,
      tokenizer.chatTemplate,
    );
    await merge(base);
    for (const [name, content] of Object.entries(templates)) assert.equal(String(read(name)), content);
    assert.deepEqual(readJson('generation_config.json'), { eos_token_id: [0, 31] });
    await merge(fixture('qwen2'));
    assert.throws(() => read(named('tool_use')), /ENOENT/);
  });

  it("has the user's chat template in place of tool_use", async () => {
    writeFileSync(join(folder, 'own.jinja'), 'own');
    await merge(withNamedTemplates(), { chatTemplate: join(folder, 'own.jinja') });
    assert.deepEqual(
      Object.keys(templates).map((name) => String(read(name))),
      ['own', 'own', 'documents'],
    );
  });

  it("stops at the end of a turn of a base model's own template", async () => {
    const base = withSpecialTokens();
    writeFileSync(join(base, 'chat_template.jinja'), '{% for m in messages %}{{ m.content }}- {% endfor %}');
    writeFileSync(join(base, 'generation_config.json'), '{"eos_token_id": 0, "top_k": 3}');
    await merge(base);
    assert.deepEqual(readJson('generation_config.json'), { eos_token_id: [0, 31], top_k: 3 });
    assert.deepEqual((await fromPretrained(base)).tokenizer.stopTokenIds, [0, 31]);
  });

  it("keeps Muse Glimmer's multipliers as floats, since transformers refuses integers for them", async () => {
    await merge(fixture('muse_glimmer'), { config: { qk_scale_factor: 4, output_multiplier: 1 } });
    for (const setting of [/"qk_scale_factor": 4\.0/, /"output_multiplier": 1\.0/])
      assert.match(String(read('config.json')), setting);
  });

  it('writes the floats of the rotary settings as floats, but no length or label', async () => {
    await merge(fixture('llama3'), { config: { label2id: { factor: 0, white_noise: 1 } } });
    const settings = ['"factor": 8.0', '"low_freq_factor": 1.0', '"high_freq_factor": 4.0', '"rope_theta": 50.0'];
    const integers = ['"original_max_position_embeddings": 28', '"factor": 0', '"white_noise": 1'];
    const lines = String(read('config.json')).split(/,?\n */);
    for (const line of [...settings, ...integers]) assert.ok(lines.includes(line), line);
  });

  /** Merges a copy of a model whose config.json has the names `former` instead of `rope_parameters`. */
  async function exportedRope(model: string, former: object, rope_parameters: object) {
    const base = mkdtempSync(join(folder, 'base-'));
    cpSync(fixture(model), base, { recursive: true });
    const json = JSON.parse(readFileSync(join(base, 'config.json'), 'utf8'));
    Object.assign(json.text_config ?? json, { rope_parameters: undefined }, former);
    writeFileSync(join(base, 'config.json'), JSON.stringify(json));
    await merge(base, { config: { rope_parameters } });
    const exported = readJson('config.json');
    return Object.fromEntries(
      Object.entries(exported.text_config ?? exported).filter(([key]) => key.startsWith('rope_')),
    );
  }
  const linear = { rope_type: 'linear', factor: 2 };

  it("writes an override of rope_parameters in the base model's former names, which transformers 4 reads", async () => {
    const former = { rope_theta: 50, rope_scaling: { type: 'linear', factor: 4 } };
    assert.deepEqual(await exportedRope('llama', former, linear), { rope_theta: 50, rope_scaling: linear });
    assert.deepEqual(await exportedRope('llama', former, { rope_theta: 7 }), { rope_theta: 7, rope_scaling: null });
    // gpt-oss would use YaRN if rope_scaling were null.
    assert.deepEqual(await exportedRope('gpt_oss', former, {}), { ...former, rope_scaling: { rope_type: 'default' } });
  });

  it("does so for Phi-3's LongRoPE, of which transformers 4 accepts only three keys", async () => {
    const { short_factor, long_factor } = JSON.parse(readFileSync(fixture('phi3/config.json'), 'utf8')).rope_parameters;
    const factors = { short_factor, long_factor };
    const override = { rope_type: 'longrope', ...factors, original_max_position_embeddings: 16 };
    const { rope_scaling } = await exportedRope('phi3', { rope_theta: 50, partial_rotary_factor: 0.5 }, override);
    assert.deepEqual(rope_scaling, { type: 'longrope', ...factors });
  });

  it("does so for Gemma's layer types, unless the override scales the sliding layers", async () => {
    const former = { rope_theta: 50, rope_local_base_freq: 5 };
    const byLayerType = { full_attention: linear, sliding_attention: { rope_theta: 3 } };
    const expected = { rope_theta: 50, rope_local_base_freq: 3, rope_scaling: linear };
    for (const model of ['gemma3', 'gemma3-vision'])
      assert.deepEqual(await exportedRope(model, former, byLayerType), expected);
    const rope_parameters = { full_attention: linear, sliding_attention: linear };
    assert.deepEqual(await exportedRope('gemma3', former, rope_parameters), { ...former, rope_parameters });
  });

  it('drops the copy of a tied head that some published files have', async () => {
    const base = join(folder, 'base');
    cpSync(fixture('qwen3'), base, { recursive: true });
    const weights = await readSafetensors(fixture('qwen3/model.safetensors'));
    const repeated = Object.entries({ ...weights, 'lm_head.weight': weights['model.embed_tokens.weight']! });
    const { name, content } = safetensorsFile(
      'model.safetensors',
      repeated.map(([key, each]) => ({ name: key, ...each })),
      {},
    );
    await defaultStorage.write(join(base, name), content);
    await merge(base);
    assert.deepEqual(await readSafetensors(join(folder, 'merged/model.safetensors')), weights);
  });

  /** Returns the weights that it wrote. */
  async function rewritten(model: string, change: (key: string) => string[]) {
    const base = join(folder, 'base');
    cpSync(fixture(model), base, { recursive: true });
    const weights = Object.entries(await readSafetensors(fixture(`${model}/model.safetensors`)));
    const tensors = weights.flatMap(([key, each]) => change(key).map((name) => ({ name, ...each })));
    await defaultStorage.write(join(base, 'model.safetensors'), safetensorsFile('', tensors, {}).content);
    return await readSafetensors(join(base, 'model.safetensors'));
  }

  it('of a multimodal model has its other weights, its config and the files of its processor', async () => {
    const weights = await rewritten('qwen3_5', (key) => (key === 'lm_head.weight' ? [key, 'mtp.fc.weight'] : [key]));
    const base = join(folder, 'base');
    cpSync(fixture('llama3/tokenizer.json'), join(base, 'tokenizer.json'));
    const files = ['preprocessor_config.json', 'video_preprocessor_config.json', 'processor_config.json'];
    for (const name of files) writeFileSync(join(base, name), JSON.stringify({ name }));
    writeFileSync(join(base, 'chat_template.json'), '{"chat_template": "older"}');
    writeFileSync(join(folder, 'own.jinja'), 'newer');
    await merge(base, { chatTemplate: join(folder, 'own.jinja') });
    assert.deepEqual(await readSafetensors(join(folder, 'merged/model.safetensors')), weights);
    const config = JSON.parse(readFileSync(join(base, 'config.json'), 'utf8'));
    assert.deepEqual(readJson('config.json'), { ...config, torch_dtype: 'float32' });
    for (const name of files) assert.deepEqual(readJson(name), { name });
    assert.deepEqual(readJson('chat_template.json'), { chat_template: 'newer' });
  });

  it('of a multimodal model reads keys that are named like the modules', async () => {
    await rewritten('gemma3-vision', (key) => [key.replace('language_model.model', 'model.language_model')]);
    await merge(join(folder, 'base'));
    assert.deepEqual(
      await readSafetensors(join(folder, 'merged/model.safetensors')),
      await readSafetensors(fixture('gemma3-vision/model.safetensors')),
    );
  });

  it('of a text model reads the keys that it had in its multimodal model', async () => {
    await rewritten('qwen3_5_text', (key) => [key.replace(/^model/, 'model.language_model')]);
    await merge(join(folder, 'base'));
    assert.deepEqual(
      await readSafetensors(join(folder, 'merged/model.safetensors')),
      await readSafetensors(fixture('qwen3_5_text/model.safetensors')),
    );
  });

  it('of a multimodal model says that it needs the base model, which an adapter does not', async () => {
    await rewritten('mistral3', (key) => [key]);
    const model = await untrained(join(folder, 'base'));
    rmSync(join(folder, 'base'), { recursive: true });
    const write = (merges: boolean) =>
      writeModel(join(folder, 'out'), model, ['huggingface'], defaultStorage, { merge: merges });
    await assert.rejects(write(true), /the weights that the export copies are in \S+base, but .* --base-model/);
    await write(false);
  });

  it('of a multimodal model reports the download of its base model', async () => {
    const [hub, before] = [new HubServer(fixture('mistral3')), process.env];
    process.env = { ...before, HF_ENDPOINT: await hub.listen(), HF_HUB_CACHE: join(folder, 'hub') };
    try {
      const model = await untrained('test/llama');
      rmSync(join(folder, 'hub'), { recursive: true });
      const reported: number[] = [];
      const options: WriteOptions = { merge: true, onDownload: ({ bytes }) => reported.push(bytes) };
      await writeModel(join(folder, 'out'), model, ['huggingface'], defaultStorage, options);
      assert.equal(reported.at(-1), readFileSync(fixture('mistral3/model.safetensors')).length);
    } finally {
      process.env = before;
      hub.close();
    }
  });

  it('does not replace its base model', async () => {
    const base = withSpecialTokens();
    await assert.rejects(merge(base, {}, base), /holds the base model/);
  });

  it('may have a special token without an embedding, unless the data uses it', async () => {
    const { tokenizer } = await fromPretrained(withSpecialTokens());
    writeFileSync(join(folder, 'a.txt'), 'a cat\nan <image>');
    const opening = textDataset(join(folder, 'a.txt'), { tokenizer, sequenceLength: 8 });
    await assert.rejects(opening, /line 2.*no embedding for a token of the row ⟪<image>⟫/);
  });
});
