import assert from 'node:assert/strict';
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { openEngine } from '../../../engine/open.ts';
import { tf } from '../../../engine/tf.ts';
import { defaultStorage } from '../../../io/storage/open-storage.ts';
import { pretrainedLayers } from '../../../program/pretrained.ts';
import { safetensorsFile } from '../../export/safetensors-format.ts';
import { type BuildOptions, fromConfig } from '../build-model.ts';
import { type Json, parseJson } from '../config.ts';
import { fineTune, fixture, readSafetensors, relativeError } from '../testing/fine-tune.ts';

const configOf = (name: string): Json => JSON.parse(readFileSync(fixture(`${name}/config.json`), 'utf8'));

describe('the settings of models with Mamba-2', () => {
  const nemotron = configOf('nemotron_h');
  const granite = configOf('granitemoehybrid-dense');
  before(() => openEngine('wasm'));

  function loraTargets(config: Json, lora: BuildOptions['lora']): unknown {
    const model = fromConfig(config).build(tf, { sequenceLength: 8, lora });
    const { adapterConfig } = pretrainedLayers.get(model.layers.at(-1)!)!;
    model.dispose();
    return adapterConfig!['target_modules'];
  }

  it('adapts those default targets that a model has', () => {
    const attention = ['model.layers.0.self_attn.q_proj', 'model.layers.0.self_attn.v_proj'];
    const oneLayer = (type: string) => ({ ...granite, num_hidden_layers: 1, layer_types: [type] });
    assert.deepEqual(loraTargets(oneLayer('attention'), {}), attention);
    assert.deepEqual(loraTargets(oneLayer('mamba'), {}), ['model.layers.0.mamba.in_proj']);
    const withoutAttention = { ...nemotron, layers_block_type: ['mamba'] };
    assert.throws(() => loraTargets(withoutAttention, {}), /the LoRA target q_proj matches no module/);
  });

  it("refuses an adapter for Nemotron-H's out_proj, as PEFT does", () => {
    assert.throws(() => loraTargets(nemotron, { targetModules: ['out_proj'] }), /PEFT refuses an adapter for out_proj/);
  });

  for (const [config, changes, message] of [
    [nemotron, { num_hidden_layers: 2 }, /num_hidden_layers: 2 .* the length of layers_block_type/],
    [nemotron, { hybrid_override_pattern: 'MMMM' }, /layers_block_type differs and takes precedence/],
    [nemotron, { tie_word_embeddings: true }, /tie_word_embeddings: true in config.json is not supported/],
    [granite, { mamba_d_head: 5 }, /mamba_d_head: 5 .* mamba_expand × hidden_size/],
  ] as const)
    it(`refuses ${String(config['model_type'])} with ${JSON.stringify(changes)}`, () =>
      assert.throws(() => fromConfig({ ...config, ...changes }), message));

  it('reads the Infinity of transformers 4, and leaves strings alone', () => {
    const text = '{\n  "name": "Infinity, Infinity",\n  "limit": [\n    0.0,\n    Infinity\n  ]\n}';
    const expected = { name: 'Infinity, Infinity', limit: [0, { __float__: 'Infinity' }] };
    assert.deepEqual(parseJson('model', 'config.json', Buffer.from(text)), expected);
  });
});

describe('the files of Nemotron-H @integration', function () {
  this.timeout(120_000);
  let folder: string;
  beforeEach(() => (folder = mkdtempSync(join(tmpdir(), 'hayate-nemotron-'))));
  afterEach(() => rmSync(folder, { recursive: true }));

  it('may have the settings of transformers 4, the keys of transformers 5 and layers for multi-token prediction', async () => {
    const base = join(folder, 'base');
    cpSync(fixture('nemotron_h'), base, { recursive: true });
    const layers = { layers_block_type: undefined, hybrid_override_pattern: 'M*-E', num_hidden_layers: 4 };
    const unused = { auto_map: {}, norm_eps: 0.5, rope_theta: 10_000, mtp_hybrid_override_pattern: '*E' };
    const config = JSON.stringify({ ...configOf('nemotron_h'), ...layers, ...unused }, null, 2);
    writeFileSync(join(base, 'config.json'), config.replace(/\{\s+"__float__": "Infinity"\s+\}/, 'Infinity'));
    const weights = await readSafetensors(fixture('nemotron_h/model.safetensors'));
    const tensors = Object.entries({ ...weights, 'mtp.layers.0.norm.weight': weights['backbone.norm_f.weight']! });
    const renamed = tensors.map(([key, tensor]) => ({ ...tensor, name: key.replace(/^backbone/, 'model') }));
    await defaultStorage.write(join(base, 'model.safetensors'), safetensorsFile('', renamed, {}).content);

    const given = { model: base, learningRate: 0, length: 136, packed: true };
    const { before } = await fineTune(given, join(folder, 'export'), await openEngine('wasm'));
    const expected = await readSafetensors(fixture('nemotron_h-packed.reference.safetensors'));
    assert.ok(relativeError(before, expected['before']!.data) < 1e-4);
    const exported = await readSafetensors(join(folder, 'export/model.safetensors'));
    assert.deepEqual(exported, Object.fromEntries(tensors));
    // transformers refuses an integer in this list.
    const exportedConfig = readFileSync(join(folder, 'export/config.json'), 'utf8').replaceAll(/\s/g, '');
    assert.ok(exportedConfig.includes('"time_step_limit":[0.0,{"__float__":"Infinity"}]'), exportedConfig);
  });
});
