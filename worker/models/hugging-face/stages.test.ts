import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { roundToHalves, widenBfloat16 } from '../../engine/host-kernels.ts';
import { openEngine } from '../../engine/open.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { trainSingleRank } from '../../step/testing/train-single-rank.ts';
import { trainedModel, type WriteOptions, writeModel } from '../export/write-model.ts';
import type { BuildOptions } from './build-model.ts';
import { fromPretrained, type PretrainedOptions } from './from-pretrained.ts';
import { addMixtral, fixture, logitsOf, readSafetensors, relativeError, start } from './testing/fine-tune.ts';
import { HubServer } from './testing/hub-server.ts';
import { transformersPython } from './testing/python.ts';

let root: string;
let count = 0;
const newFolder = () => join(root, String(count++));
const readJson = (folder: string, file: string) => JSON.parse(readFileSync(join(folder, file), 'utf8'));

function useFolders(): void {
  before(() => {
    root = mkdtempSync(join(tmpdir(), 'hayate-stages-'));
  });
  after(() => rmSync(root, { recursive: true }));
}

/** Two samples of eight tokens, which include the last ones of the vocabulary. */
const idsOf = (vocabSize: number) => Array.from({ length: 16 }, (_, at) => vocabSize - 1 - ((7 * at) % 15));

/** Loads a model, and returns its logits before and after two steps. */
async function train(model: string, build: BuildOptions = {}, options: PretrainedOptions = {}, engine = 'wasm') {
  const pretrained = await fromPretrained(model, options);
  const ids = idsOf(Number(pretrained.config['vocab_size']));
  const batch = { x: Int32Array.from(ids), y: Int32Array.from(ids.toReversed()) };
  const program: TrainingProgram = {
    model: (tf) => pretrained.build(tf, { sequenceLength: 8, ...build }),
    loss: 'sparseSoftmaxCrossEntropy',
    optimizer: () => ({ kind: 'adamw', learningRate: 0.05 }),
    data: () => ({ numSamples: 2, ...batch }),
  };
  const opened = await openEngine(engine as 'wasm' | 'xla');
  const { training, state, messages } = await start(program, opened);
  const logits = (at: typeof state) => logitsOf(training, at, batch, opened);
  const before = engine === 'wasm' ? await logits(state) : undefined;
  const trained = { ...state, ...(await trainSingleRank(training, { state, steps: 2 })).finished.state };
  const write = async (settings: WriteOptions = {}, folder = newFolder()) => {
    await writeModel(folder, trainedModel(training.model, trained), ['huggingface'], defaultStorage, settings);
    return folder;
  };
  const after = engine === 'wasm' ? await logits(trained) : undefined;
  return { ids, messages, tokenizer: () => pretrained.tokenizer, before: before!, after: after!, write };
}

const exactMerge = { merge: true, dtype: 'float32' } as const;

function assertClose(actual: Float32Array, expected: ArrayLike<number>, what: string): void {
  const error = relativeError(actual, Float32Array.from(expected));
  assert.ok(error < 1e-4, `${what} differs by ${error}`);
}

/** Replaces a part of the names in the header of a safetensors file. */
function renameTensors(file: string, from: string, to: string): void {
  const bytes = readFileSync(file);
  const headerBytes = Number(bytes.readBigUInt64LE());
  const header = bytes.toString('latin1', 8, 8 + headerBytes).replaceAll(from, to);
  bytes.write(header.padEnd(headerBytes), 8, 'latin1');
  writeFileSync(file, bytes);
}

/** A fixture with a tokenizer that fills its 32 rows. */
function withTokenizer(model: string): string {
  const folder = newFolder();
  cpSync(fixture(model), folder, { recursive: true });
  cpSync(fixture('llama3/tokenizer.json'), join(folder, 'tokenizer.json'));
  writeFileSync(join(folder, 'tokenizer_config.json'), '{"tokenizer_class": "TokenizersBackend"}');
  return folder;
}

describe('stages, against PEFT and transformers @e2e @slow', function () {
  this.timeout(600_000);
  useFolders();
  let python: ChildProcess;
  let answers: AsyncIterator<string>;
  let errors = '';
  before(() => {
    python = spawn(transformersPython(), [fixture('../stages_reference.py')]);
    python.stderr!.on('data', (text) => (errors += text));
    answers = createInterface({ input: python.stdout! })[Symbol.asyncIterator]();
  });
  before(addMixtral);
  after(() => python.kill());
  async function reference(call: string, request: object) {
    python.stdin!.write(`${JSON.stringify({ call, ...request })}\n`);
    const { value, done } = await answers.next();
    assert.ok(!done, errors.slice(-3000));
    return JSON.parse(value);
  }

  const bothProjections = ['experts.gate_up_proj', 'experts.down_proj'];
  const adapters: Record<string, [base: string, settings: object]> = {
    'all linear layers': ['llama3', { r: 2, lora_alpha: 6, target_modules: 'all-linear' }],
    'a name without a match, and rsLoRA': ['qwen2', { r: 3, use_rslora: true, target_modules: ['k_proj', 'fc1'] }],
    "GPT-2's Conv1D": ['gpt2', { r: 2, target_modules: ['c_attn', 'c_fc'], fan_in_fan_out: true }],
    'a tied embedding and head': ['qwen3', { r: 2, target_modules: ['embed_tokens'], modules_to_save: ['lm_head'] }],
    'trainable tokens of a tied model': ['qwen3', { r: 2, trainable_token_indices: [31, 24] }],
    'a pattern in a multimodal model': ['gemma3-vision', { r: 2, target_modules: '.*language_model.*\\.(q|up)_proj' }],
    'experts beside a dense layer': [
      'qwen3_moe',
      { r: 2, target_modules: ['q_proj', 'layers.1.mlp.down_proj'], target_parameters: bothProjections },
    ],
    'experts that are saved under other names': [
      'granitemoe',
      { r: 3, target_modules: [], target_parameters: bothProjections },
    ],
    'the first projection of the experts': [
      'glm4_moe',
      { r: 2, target_modules: ['v_proj'], target_parameters: ['experts.gate_up_proj'] },
    ],
    'an MLP, but not the experts beside it': ['gemma4_moe', { r: 2, target_modules: ['gate_proj', 'up_proj'] }],
    "the default for Qwen's experts and routers": ['qwen3_moe', { r: 2, target_modules: 'all-linear' }],
    'routed and shared experts by name': ['glm4_moe', { r: 2, target_modules: ['gate_proj', 'up_proj', 'gate'] }],
    'a router that is a linear module': ['gemma4_moe', { r: 2, target_modules: 'all-linear' }],
    'a router that is saved under another name': [
      'granitemoe',
      { r: 2, target_modules: [], target_parameters: ['router.weight'], alpha_pattern: { 'router.weight': 3 } },
    ],
    'ranks and alphas by pattern, and rsLoRA': [
      'llama3',
      {
        r: 2,
        use_rslora: true,
        target_modules: 'all-linear',
        rank_pattern: { 'layers.1.self_attn.._proj': 3, up_proj: 1 },
        alpha_pattern: { '^model.layers.0.mlp.down_proj': 3 },
      },
    ],
    'one layer, and an excluded module': [
      'llama3',
      { r: 2, target_modules: ['q_proj', 'up_proj'], layers_to_transform: 1, exclude_modules: ['mlp.up_proj'] },
    ],
  };
  for (const [title, [model, settings]] of Object.entries(adapters)) {
    it(`merges and continues an adapter of PEFT with ${title}`, async () => {
      const base = fixture(model);
      const folder = newFolder();
      const ids = idsOf(Number((await fromPretrained(base)).config['vocab_size']));
      const initial = await reference('make_adapter', { base, folder, settings, ids });

      const full = await train(folder);
      assertClose(full.before, initial, 'the merged adapter');
      assertClose(full.after, await reference('load_model', { folder: await full.write(), ids }), 'the whole model');

      const continued = await train(folder, { lora: { dropout: 0 } });
      assertClose(continued.before, initial, 'the continued adapter');
      const adapter = await continued.write();
      assert.equal(readJson(adapter, 'adapter_config.json').base_model_name_or_path, base);
      assertClose(continued.after, await reference('load_adapter', { folder: adapter, ids }), 'the new adapter');
      const merged = await continued.write(exactMerge);
      assertClose(continued.after, await reference('load_model', { folder: merged, ids }), 'the merged export');
    });
  }

  it('merges, but does not continue, an adapter whose attention has several ranks', async () => {
    const folder = newFolder();
    const ids = idsOf(32);
    const settings = { r: 2, rank_pattern: { q_proj: 3 } };
    const initial = await reference('make_adapter', { base: fixture('llama3'), folder, settings, ids });
    assertClose((await train(folder)).before, initial, 'the merged adapter');
    await assert.rejects(train(folder, { lora: {} }), /one attention differ in rank or alpha; remove lora/);
  });

  for (const [model, names] of [
    ['qwen3_moe', ['q_proj', 'gate', 'gate_proj', 'up_proj', 'down_proj']],
    ['mixtral', ['w2']],
  ] as const) {
    it(`merges an adapter of ${model} with a module for each expert`, async () => {
      const base = fixture(model);
      const folder = newFolder();
      const ids = idsOf(Number((await fromPretrained(base)).config['vocab_size']));
      const initial = await reference('make_adapter_of_expert_modules', { base, folder, names, ids });
      assertClose((await train(folder)).before, initial, 'the merged adapter');
      await assert.rejects(
        train(folder, { lora: {} }),
        /(cannot be continued, so|can continue;) remove lora to merge it/,
      );

      const incomplete = newFolder();
      cpSync(folder, incomplete, { recursive: true });
      const weights = join(incomplete, 'adapter_model.safetensors');
      writeFileSync(weights, readFileSync(weights, 'latin1').replaceAll('.experts.1.', '.experts.x.'), 'latin1');
      await assert.rejects(train(incomplete), /its weights lack \S+\.experts\.1\./);
    });
  }

  for (const model of ['qwen3_moe', 'qwen3_5_moe', 'glm4_moe', 'gemma4_moe', 'mixtral']) {
    it(`exports all-linear for ${model}, which PEFT and the next stage load`, async () => {
      const lora = { rank: 2, targetModules: 'all-linear' } as const;
      const { ids, before, after, write } = await train(fixture(model), { lora });
      assert.ok(relativeError(after, before) > 0.01);
      const adapter = await write();
      assertClose(after, await reference('load_adapter', { folder: adapter, ids }), 'the adapter');
      assertClose((await train(adapter, { lora })).before, after, 'the continued adapter');
    });
  }

  for (const model of ['llama3', 'qwen3']) {
    it(`adds tokens to ${model}, and trains only their rows with LoRA`, async () => {
      const base = withTokenizer(model);
      const addedTokens = ['<yes>', '-', '<no>'];
      const { ids, after, tokenizer, write } = await train(base, { lora: {} }, { addedTokens });
      const adapter = await write();
      const merged = await write(exactMerge);
      assertClose(after, await reference('load_adapter', { folder: adapter, ids }), 'the adapter');
      assertClose(after, await reference('load_model', { folder: merged, ids }), 'the merged export');
      const text = '<no><yes>-';
      assert.deepEqual(tokenizer().encode(text, { addSpecialTokens: false }), [33, 32, 31]);
      assert.deepEqual(await reference('encode', { folder: merged, text }), [33, 32, 31]);

      const untrained = await (await train(base, { lora: {} })).write(exactMerge);
      const [old, grown] = await Array.fromAsync([untrained, merged], async (folder) => {
        const weights = await readSafetensors(join(folder, 'model.safetensors'));
        return (weights['lm_head.weight'] ?? weights['model.embed_tokens.weight']!).data;
      });
      const changedRows = new Set([...grown!.keys()].filter((at) => grown![at] !== old![at]).map((at) => at >> 3));
      assert.deepEqual([...changedRows], [31, 32, 33]);

      // The next stage has the tokens, and may add more.
      assertClose((await train(adapter, { lora: {} })).before, after, 'the continued adapter');
      assertClose((await train(adapter)).before, after, 'the merged adapter');
      const next = await train(adapter, { lora: {} }, { addedTokens: ['<maybe>'] });
      const nextLogits = await reference('load_adapter', { folder: await next.write(), ids: next.ids });
      assertClose(next.after, nextLogits, 'the adapter with one more token');
    });
  }

  it('refuses new rows in a table that a new adapter targets, because the export would lack these rows', async () => {
    for (const model of ['llama3', 'qwen3'])
      for (const targetModules of [['embed_tokens'], ['embed_tokens', 'lm_head']])
        await assert.rejects(
          train(withTokenizer(model), { lora: { targetModules } }, { addedTokens: ['<yes>'] }),
          /the added tokens need new rows, .* remove these from lora.targetModules/,
        );
  });

  const yarn = { rope_type: 'yarn', factor: 4, original_max_position_embeddings: 8 };
  const llama3 = readJson(fixture('llama3'), 'config.json').rope_parameters;
  const gemma = readJson(fixture('gemma3'), 'config.json').rope_parameters;
  const overrides: [model: string, given: Record<string, unknown>, meaning: object][] = [
    ['llama3', { rope_scaling: yarn }, { ...yarn, rope_theta: 50 }],
    ['llama3', { rope_parameters: yarn }, { ...yarn, rope_theta: 50 }],
    ['llama3', { rope_theta: 7 }, { ...llama3, rope_theta: 7 }],
    ['llama3', { rope_scaling: null }, { rope_type: 'default', rope_theta: 50 }],
    [
      'gemma3',
      { rope_theta: 7, rope_local_base_freq: 3 },
      {
        full_attention: { ...gemma.full_attention, rope_theta: 7 },
        sliding_attention: { ...gemma.sliding_attention, rope_theta: 3 },
      },
    ],
  ];
  for (const [model, config, meaning] of overrides) {
    it(`applies ${JSON.stringify(config)} to ${model}, also in the export`, async () => {
      const { ids, before, after, write } = await train(fixture(model), {}, { config });
      const request = { folder: fixture(model), ids, overrides: { rope_parameters: meaning } };
      assertClose(before, await reference('load_model', request), 'the model');
      assertClose(after, await reference('load_model', { folder: await write(), ids }), 'the export');
    });
  }

  it('writes a model card that huggingface_hub reads', async () => {
    const folder = await (await train(fixture('llama3'), { lora: {} })).write();
    const expected = { library_name: 'peft', pipeline_tag: 'text-generation', tags: ['hayate', 'lora'] };
    assert.deepEqual(await reference('read_card', { folder }), expected);
  });
});

describe('an adapter as the model @integration', function () {
  this.timeout(120_000);
  useFolders();
  const lora = { rank: 2, alpha: 4, targetModules: ['q_proj', 'up_proj'] };
  let first: Awaited<ReturnType<typeof train>>;
  let adapter: string;
  before(async () => {
    first = await train(fixture('qwen3'), { lora });
    adapter = await first.write();
  });
  function withSettings(settings: object, original = adapter): string {
    const folder = newFolder();
    cpSync(original, folder, { recursive: true });
    const json = { ...readJson(folder, 'adapter_config.json'), ...settings };
    writeFileSync(join(folder, 'adapter_config.json'), JSON.stringify(json));
    return folder;
  }

  it('may repeat its settings', async () => {
    const { before, messages } = await train(adapter, { lora });
    assertClose(before, first.after, 'the adapter');
    assert.match(messages![0]!, /^all \d+ weights of the model come from \S+qwen3 and the adapter of /);
  });

  it('may repeat the settings of rsLoRA, which its export keeps', async () => {
    const continued = await train(withSettings({ use_rslora: true }), { lora });
    const exported = await continued.write();
    assertClose((await train(exported, { lora })).before, continued.after, 'the new adapter');
    assertClose((await train(await continued.write(exactMerge))).before, continued.after, 'the merged export');
  });

  it('is trained with rsLoRA from the start, which contradicts an adapter without it', async () => {
    const stabilized = await train(fixture('qwen3'), { lora: { ...lora, useRslora: true } });
    const exported = await stabilized.write();
    const expected = { ...readJson(adapter, 'adapter_config.json'), use_rslora: true };
    assert.deepEqual(readJson(exported, 'adapter_config.json'), expected);
    assertClose((await train(exported, { lora: {} })).before, stabilized.after, 'the adapter');
    assertClose((await train(await stabilized.write(exactMerge))).before, stabilized.after, 'the merged export');
    await assert.rejects(train(adapter, { lora: { useRslora: true } }), /lora.useRslora contradicts the adapter/);
  });

  it('may repeat target modules that its other settings limit', async () => {
    const firstLayer = { ...lora, targetModules: ['layers.0.self_attn.q_proj', 'layers.0.mlp.up_proj'] };
    const folder = await (await train(fixture('qwen3'), { lora: firstLayer })).write();
    const limited = { target_modules: lora.targetModules, layers_to_transform: 0 };
    const json = { ...readJson(folder, 'adapter_config.json'), ...limited };
    writeFileSync(join(folder, 'adapter_config.json'), JSON.stringify(json));
    await train(folder, { lora });
  });

  it("keeps the update of experts whose module has another name in the base model's files", async () => {
    await addMixtral();
    const { after, write } = await train(fixture('mixtral'), { lora: { rank: 2, targetModules: 'all-linear' } });
    assertClose((await train(await write(exactMerge))).before, after, 'the merged export');
    const ofExperts = await write();
    assertClose((await train(ofExperts)).before, after, 'the merged adapter');
    assertClose((await train(ofExperts, { lora: {} })).before, after, 'the continued adapter');
  });

  it('applies the full names in its config if it was trained on the text model of a multimodal model alone', async () => {
    const folder = await (await train(fixture('qwen3_5'), { lora: { rank: 2, targetModules: ['up_proj'] } })).write();
    const namedAs = (backbone: string) => {
      const copy = withSettings(
        {
          target_modules: `${backbone}.layers.\\d.mlp.up_proj`,
          alpha_pattern: { [`${backbone}.layers.0.mlp.up_proj`]: 50 },
        },
        folder,
      );
      renameTensors(join(copy, 'adapter_model.safetensors'), 'model.language_model.', `${backbone}.`);
      return copy;
    };
    const expected = (await train(namedAs('model.language_model'))).before;
    assert.ok(relativeError(expected, (await train(folder)).before) > 1e-2, 'the pattern has no effect');
    const continued = await train(namedAs('model'), { lora: {} });
    assertClose(continued.before, expected, 'the continued adapter');
    assertClose((await train(await continued.write())).before, continued.after, 'its export');
  });

  it('is not merged if its config selects fewer modules, or more token rows, than its file has', async () => {
    await assert.rejects(
      train(withSettings({ target_modules: ['q_proj'] })),
      /cannot be applied to the model: .*up_proj/,
    );
    await assert.rejects(train(withSettings({ trainable_token_indices: [3] })), /lack the rows of trainable_token_ind/);
  });

  it('may have matrices for a module that Hayate itself never adapts', async () => {
    const folder = await (await train(fixture('gpt2'), { lora: { rank: 2, targetModules: ['wte'] } })).write();
    // The fixture has as many positions as tokens.
    const ofPositions = withSettings({ target_modules: ['wpe'] }, folder);
    renameTensors(join(ofPositions, 'adapter_model.safetensors'), '.wte.', '.wpe.');
    assert.match((await train(ofPositions)).messages![0]!, /come from \S+gpt2 and the adapter of /);
  });

  it('is refused if its multimodal base model names another file of weights', async () => {
    const base = newFolder();
    cpSync(fixture('gemma3-vision'), base, { recursive: true });
    const folder = await (await train(base, { lora })).write();
    rmSync(join(folder, 'base_config.json'));
    const json = { ...readJson(base, 'config.json'), transformers_weights: 'ema.safetensors' };
    writeFileSync(join(base, 'config.json'), JSON.stringify(json));
    await assert.rejects(train(folder), /transformers_weights in config.json is not supported/);
  });

  it('does not resize a base model whose config.json has a wrong vocab_size', async () => {
    const base = newFolder();
    cpSync(fixture('qwen3'), base, { recursive: true });
    const folder = withSettings({ base_model_name_or_path: base });
    rmSync(join(folder, 'base_config.json'));
    writeFileSync(join(base, 'config.json'), JSON.stringify({ ...readJson(base, 'config.json'), vocab_size: 24 }));
    await assert.rejects(train(folder), /embed_tokens\.weight \(\[24, 8\] here, \[32, 8\] in the file/);
  });

  it('leaves no chat template of an earlier model in the folder of its merged export', async () => {
    const folder = newFolder();
    mkdirSync(folder);
    writeFileSync(join(folder, 'chat_template.jinja'), 'of another model');
    await first.write(exactMerge, folder);
    assert.ok(!existsSync(join(folder, 'chat_template.jinja')));
  });

  it('is merged, but not continued, if it has trained the routers', async () => {
    const folder = await (await train(fixture('qwen3_moe'), { lora: {} })).write();
    const json = { ...readJson(folder, 'adapter_config.json'), modules_to_save: ['gate'] };
    writeFileSync(join(folder, 'adapter_config.json'), JSON.stringify(json));
    await train(folder);
    await assert.rejects(train(folder, { lora: {} }), /LoRA cannot train the routers/);
  });

  for (const module of ['o_proj', 'q_norm', 'self_attn'])
    it(`is not continued if it has saved ${module}, which the new adapter would lack`, () =>
      assert.rejects(
        train(withSettings({ modules_to_save: [module] }), { lora: {} }),
        /the adapter has saved model\.layers\.0\.self_attn\..* in full, which LoRA cannot continue; remove lora/,
      ));

  it('refuses every setting that contradicts it', async () => {
    const other = { rank: 3, alpha: 3, targetModules: 'all-linear' as const, modulesToSave: ['norm'] };
    const problems =
      /lora\.rank .* has 2;.*lora\.alpha .* has 4;.*targetModules .* has \[q_proj, up_proj\];.*modulesToSave .* has \[\]/;
    await assert.rejects(train(adapter, { lora: other }), problems);
  });

  for (const [settings, message] of [
    [{ use_dora: true }, /use_dora in adapter_config.json is not supported; merge the adapter/],
    [{ target_modules: ['embed_tokens'], ensure_weight_tying: true }, /shares the low-rank matrices of the embedding/],
    [{ peft_type: 'IA3' }, /peft_type: "IA3" in adapter_config.json is not supported/],
    [{ init_lora_weights: 'pissa' }, /init_lora_weights: "pissa"/],
    [{ lora_bias: true, bias: 'all' }, /bias: "all".*lora_bias/],
    [{ rank_pattern: { '(': 4 } }, /rank_pattern.* is not supported/],
    [{ base_model_name_or_path: '/no/such' }, /a LoRA adapter for \/no\/such, which cannot be opened: .*ENOENT/],
    [{ target_modules: ['q_proj'] }, /the adapter has weights that cannot be applied to the model: .*up_proj/],
    [{ target_modules: ['q_proj', 'up_proj', 'v_proj'] }, /lack .*v_proj\.lora_A/],
    [
      { target_parameters: ['v_proj.weight'] },
      /has .*v_proj\.weight.* in target_parameters, which LoRA cannot continue/,
    ],
    [{ r: 4 }, /q_proj\.lora_A\.weight \(\[4, 8\] here, \[2, 8\] in the file\)/],
  ] as const)
    it(`is refused with ${JSON.stringify(settings)}`, () =>
      assert.rejects(train(withSettings(settings), { lora: {} }), message));

  for (const [settings, lacking] of [
    [{ target_modules: ['q_proj', 'up_proj', 'v_proj'] }, /its weights lack \S+v_proj\.lora_A/],
    [{ modules_to_save: ['norm'] }, /its weights lack model\.norm;/],
  ] as const)
    it(`is not merged if it lacks a module of ${JSON.stringify(settings)}`, () =>
      assert.rejects(train(withSettings(settings)), lacking));

  it('keeps the tables that it has saved beside its matrices, also when it is continued', async () => {
    const saving = { lora: { modulesToSave: ['embed_tokens', 'lm_head'] } };
    const { after, write } = await train(withTokenizer('llama3'), saving, { addedTokens: ['<yes>'] });
    const folder = await write();
    const json = { ...readJson(folder, 'adapter_config.json'), modules_to_save: null };
    writeFileSync(join(folder, 'adapter_config.json'), JSON.stringify(json));
    assertClose((await train(folder)).before, after, 'the merged adapter');
    const continued = await train(folder, { lora: {} });
    assertClose(continued.before, after, 'the continued adapter');
    assertClose((await train(await continued.write())).before, continued.after, 'the new adapter');
  });

  it('is loaded from the Hub', async () => {
    const hub = new HubServer(adapter);
    const { env } = process;
    process.env = { ...env, HF_ENDPOINT: await hub.listen(), HF_HUB_CACHE: newFolder() };
    try {
      assertClose((await train('test/adapter', { lora: {} })).before, first.after, 'the adapter');
    } finally {
      process.env = env;
      hub.close();
    }
  });

  it("keeps an earlier stage's small update in bfloat16, if its folder is the base model", async () => {
    const earlier = await (await train(fixture('qwen3'))).write();
    const weightOf = async (folder: string) =>
      (await readSafetensors(join(folder, 'model.safetensors')))['model.embed_tokens.weight']!.data;
    const exact = await weightOf(earlier);
    const merged = await (await train(earlier, { lora: {} })).write({ merge: true });
    assert.equal(readJson(merged, 'config.json').dtype, 'bfloat16');
    // Only stochastic rounding takes the farther neighbour.
    assert.notDeepEqual(await weightOf(merged), widenBfloat16(roundToHalves(exact, 'bfloat16')));
  });

  it('is applied to the whole model in its own folder, as in transformers', async () => {
    const folder = withSettings({ base_model_name_or_path: '/no/such' });
    cpSync(fixture('qwen3'), folder, { recursive: true });
    assert.ok(existsSync(join(folder, 'adapter_config.json')));
    assertClose((await train(folder)).before, first.after, 'the model with its adapter');
  });
});

describe('an adapter of quantized weights as the model @native', function () {
  this.timeout(120_000);
  useFolders();
  for (const model of ['llama3', 'gpt2', 'granitemoe']) {
    it(`has the quantized weights that ${model} was trained with${model === 'granitemoe' ? '' : ' @long'}`, async () => {
      const qlora = { lora: { targetModules: 'all-linear' }, quantization: 'nf4' } as const;
      const first = await train(fixture(model), qlora, {}, 'xla');
      const adapter = await first.write();
      const expected = (await train(await first.write(exactMerge))).before;
      assertClose((await train(adapter)).before, expected, 'the merged adapter');
      const second = await (await train(adapter, { lora: {} }, {}, 'xla')).write();
      assert.deepEqual(readJson(second, 'base_config.json')._hayate, { quantization: 'nf4' });
    });
  }

  it('keeps FP8 if it is continued, and is merged into the published weights', async () => {
    const fp8 = { lora: { targetModules: 'all-linear' }, quantization: 'fp8' } as const;
    const adapter = await (await train(fixture('llama3'), fp8, {}, 'xla')).write();
    const second = await (await train(adapter, { lora: {} }, {}, 'xla')).write();
    assert.deepEqual(readJson(second, 'base_config.json')._hayate, { quantization: 'fp8' });
    const { before: merged } = await train(adapter);
    // Without this file, the folder is an adapter as PEFT writes it.
    const plain = newFolder();
    cpSync(adapter, plain, { recursive: true, filter: (file) => !file.endsWith('base_config.json') });
    assertClose(merged, (await train(plain, { lora: {} })).before, 'the merged adapter');
  });
});
