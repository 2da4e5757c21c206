import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { openEngine } from '../../../engine/open.ts';
import { defaultStorage } from '../../../io/storage/open-storage.ts';
import { trainedModel, writeModel } from '../../export/write-model.ts';
import { isCausal } from '../config.ts';
import { multimodalModels } from '../multimodal.ts';
import {
  addSmolLm3,
  builtInModelTypes,
  type Case,
  fineTune,
  fixture,
  readSafetensors,
  relativeError,
  smolLm3,
} from '../testing/fine-tune.ts';
import { transformersPython } from '../testing/python.ts';
import { architectures } from './architecture.ts';

const withoutExperts = [
  'qwen3_5',
  'qwen3_5_text',
  'gemma3-vision',
  'mistral3',
  'phi3',
  'smollm3',
  'granite',
  'glm4',
  'gemma4_unified',
  'muse_glimmer',
];
const matrix = withoutExperts.flatMap((model) =>
  [false, true].flatMap((packed) =>
    [false, true].map((isLora): [string, Case] => [
      `${model}, ${packed ? 'packed' : 'unpacked'}, ${isLora ? 'with LoRA' : 'in full'}`,
      {
        model: fixture(model),
        packed,
        // Five chunks of the delta rule, of which the last is padded.
        length: model.startsWith('qwen3_5') ? 270 : 8,
        ...(isLora ? { learningRate: 0.01, targetModules: 'all-linear' } : { learningRate: 0.002 }),
      },
    ]),
  ),
);

// LoRA unties the head of these.
const tied = { model: fixture('gemma3'), learningRate: 0.01, targetModules: ['embed_tokens', 'lm_head', 'q_proj'] };
const saved = { model: fixture('gemma3-vision'), targetModules: ['q_proj'], modulesToSave: ['embed_tokens'] };
matrix.push(
  ['gemma3, with adapters on both tables', tied],
  ['gemma3-vision, with a saved table', { ...tied, ...saved }],
);

describe('the docs of Hugging Face models', () => {
  const readPage = (file: string) => readFileSync(join(import.meta.dirname, '../../../../docs', file), 'utf8');
  const page = readPage('reference/models.md');

  const table = page.slice(page.indexOf('## Supported models'), page.indexOf('## Notes on single models'));
  const rows = Array.from(table.matchAll(/^\| (\w[^|]*?) +\| `([\w-]+)`/gm), ([, family, type]) => ({ family, type }));

  it('list the type of every supported model once, and no other @integration', () => {
    // A multimodal type stands for the type of its text model.
    const wrapped = new Set(multimodalModels.values().map(({ textType }) => textType));
    const listed = rows.map(({ type }) => type!);
    const own = builtInModelTypes().filter((type) => listed.includes(type) || !wrapped.has(type));
    assert.deepEqual(listed.toSorted(), [...own, ...multimodalModels.keys()].map(String).sort());
  });

  it('have the families of language models that README names', () => {
    const readme = readFileSync(join(import.meta.dirname, '../../../../README.md'), 'utf8');
    const named = /\[([^\]]+)\]\(\S+#supported-models\)/.exec(readme)![1]!.split(/,\s+|\s+or\s+/);
    const isLanguageModel = (type: string) =>
      multimodalModels.has(type) || isCausal(architectures.get(type)!.classes.languageModel ?? '');
    const families = rows.filter(({ type }) => isLanguageModel(type!)).map(({ family }) => family);
    assert.deepEqual(new Set(named.map((name) => name.replace(/\s+/, ' '))), new Set(families));
  });

  it('show the tested SmolLM3, in under 40 lines', () => {
    const example = readFileSync(smolLm3, 'utf8');
    assert.ok(readPage('guides/architectures.md').includes(example));
    assert.ok(example.split('\n').length < 40);
  });

  it("have no code with PEFT's merge, which ruins an adapter of a tied head", () => {
    const guide = readPage('guides/hugging-face.md');
    assert.doesNotMatch(guide + page, /\.merge_and_unload\(/);
    assert.match(guide, /Merge\s+such\s+an\s+adapter\s+with\s+`hayate export --merge`/);
  });
});

describe('decoders, and their exports in transformers and PEFT @long', function () {
  this.timeout(1_800_000);
  let folder: string;
  const results: Record<'before' | 'losses' | 'after', Float32Array>[] = [];

  before(async () => {
    folder = mkdtempSync(join(tmpdir(), 'hayate-decoders-'));
    await addSmolLm3();
    const wasm = await openEngine('wasm');
    for (const [at, [, given]] of matrix.entries()) {
      const { training, trained, ...actual } = await fineTune(given, join(folder, `${at}`), wasm);
      const model = trainedModel(training.model, trained);
      await writeModel(join(folder, `${at}-merged`), model, ['huggingface'], defaultStorage, { merge: true });
      results.push(actual);
    }
    const script = join(import.meta.dirname, '../testing/reference.py');
    const cases = JSON.stringify(matrix.map(([, given]) => given));
    execFileSync(transformersPython(), [script, 'compare_all', cases, folder], { stdio: 'pipe' });
  });
  after(() => rmSync(folder, { recursive: true }));

  matrix.forEach(([title], at) => {
    it(`${title}: logits and three AdamW steps match`, async () => {
      const { exported, merged, ...expected } = await readSafetensors(join(folder, `${at}.safetensors`));
      const errors = [
        ...Object.entries(results[at]!).map(([key, values]) => relativeError(values, expected[key]?.data)),
        ...[exported!, merged!].map(({ data }) => relativeError(data, expected['after']?.data)),
      ];
      assert.ok(Math.max(...errors) < 1e-4, errors.join());
    });
  });
});
