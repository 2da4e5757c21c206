import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { openEngine } from '../../../engine/open.ts';
import { skipTest } from '../../../engine/testing/skip.ts';
import { openTestEngine } from '../../../engine/testing/test-engines.ts';
import { defaultStorage } from '../../../io/storage/open-storage.ts';
import { trainedModel, writeModel } from '../../export/write-model.ts';
import {
  addMixtral,
  addSmolLm3,
  cases,
  fineTune,
  fixture,
  readSafetensors,
  relativeError,
} from '../testing/fine-tune.ts';

const hasExperts = (name: string) => /moe|mixtral|qwen3_next|nemotron|gpt_oss/.test(name);

/** Other cases of the same type, or LoRA on another type, cover the mechanisms of these. */
const repeatingCases = ['gpt_oss', 'granitemoehybrid-lora', 'nemotron_h-latent', 'qwen3_next-lora'];

function wasmTagOf(name: string): string {
  if (repeatingCases.includes(name)) return ' @long';
  return hasExperts(name) ? ' @integration' : '';
}

/** Of the models that do not have two. */
const attentionLayers: Readonly<Record<string, number>> = {
  granitemoehybrid: 1,
  'granitemoehybrid-dense': 1,
  nemotron_h: 1,
  'nemotron_h-latent': 1,
  resnet: 0,
  'resnet-basic': 0,
  qwen3_5: 1,
  qwen3_5_text: 1,
  qwen3_5_moe: 1,
  qwen3_moe: 3,
  qwen3_next: 1,
  gemma4: 4,
};

describe('tiny Hugging Face checkpoints', function () {
  this.timeout(120_000);
  let folder: string;
  before(addSmolLm3);
  before(addMixtral);
  beforeEach(() => {
    folder = mkdtempSync(join(tmpdir(), 'hayate-hugging-face-'));
  });
  afterEach(() => rmSync(folder, { recursive: true }));

  async function assertMatches(name: string, engine: 'wasm' | 'xla') {
    const given = cases[name]!;
    const wasm = await openEngine('wasm');
    const trainer = engine === 'wasm' ? wasm : await openTestEngine(engine);
    const { training, trained, ...actual } = await fineTune(
      { ...given, model: fixture(given.model) },
      folder,
      wasm,
      trainer,
    );
    const expected = await readSafetensors(fixture(`${name}.reference.safetensors`));
    const exported = await readSafetensors(join(folder, `${given.targetModules ? 'adapter_' : ''}model.safetensors`));
    assert.deepEqual(Object.keys({ ...actual, ...exported }).sort(), Object.keys(expected).sort());
    for (const [key, values] of Object.entries(actual)) {
      const error = relativeError(values, expected[key]?.data);
      assert.ok(error < 1e-4, `${key}: ${error}`);
    }
    for (const [key, { shape, data }] of Object.entries(exported)) {
      assert.deepEqual(shape, expected[key]?.shape, key);
      const error = relativeError(data, expected[key]?.data);
      assert.ok(
        error < (hasExperts(name) || name.startsWith('gemma4') ? 1e-4 : 3e-4) || key.endsWith('num_batches_tracked'),
        `${key}: ${error}`,
      );
    }
    if (given.targetModules) {
      const merged = join(folder, 'merged');
      const options = { merge: true, dtype: 'float32' } as const;
      await writeModel(merged, trainedModel(training.model, trained), ['huggingface'], defaultStorage, options);
      const { before } = await fineTune(
        { model: merged, learningRate: 0, length: given.length ?? 8 },
        join(folder, 'unused'),
        wasm,
      );
      const error = relativeError(before, expected['after']?.data);
      assert.ok(error < 1e-4, `merged: ${error}`);
    }
    return training;
  }

  for (const name of Object.keys(cases)) {
    it(`${name}: logits, three AdamW steps and the export match transformers${wasmTagOf(name)}`, () =>
      assertMatches(name, 'wasm'));

    it(`${name}: XLA matches too, with fused attention ${['llama-lora', 'gemma3-lora', 'qwen3_5-packed', 'glm4_moe-lora', 'gpt_oss-packed'].includes(name) ? '@native' : '@long'}`, async () => {
      const given = cases[name]!;
      const { captured } = await assertMatches(name, 'xla');
      assert.equal(
        captured.nodes.filter(({ kernel }) => kernel === 'Attention').length,
        attentionLayers[given.model] ?? 2,
      );
    });
  }

  for (const name of ['qwen3_moe-balanced', 'glm4_moe-lora', 'glm4_moe-collapsed', 'gemma4_moe'])
    it(`${name}: a mixture of experts matches transformers on a GPU @gpu`, async function () {
      // HAYATE_TEST_DEVICE=cpu is a dry run.
      if (process.env['HAYATE_TEST_DEVICE'] === undefined) return skipTest(this, 'HAYATE_TEST_DEVICE is not gpu');
      await assertMatches(name, 'xla');
    });
});
