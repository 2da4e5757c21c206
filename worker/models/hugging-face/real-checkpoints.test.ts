import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { openEngine } from '../../engine/open.ts';
import { type Case, fineTune, fixture, readSafetensors, relativeError } from './testing/fine-tune.ts';
import { transformersPython } from './testing/python.ts';

const tolerance = 1e-4;
const cases: (Case & { trainingTolerance?: number })[] = [
  { model: 'openai-community/gpt2', learningRate: 1e-5 },
  { model: 'HuggingFaceTB/SmolLM2-135M', learningRate: 1e-5 },
  { model: 'google-bert/bert-base-uncased', learningRate: 1e-5 },
  { model: 'google/vit-base-patch16-224', learningRate: 1e-5 },
  // These steps are ill-conditioned: PyTorch's own logits in float32 and float64 differ by 1.2e-3 after them.
  { model: 'microsoft/resnet-50', learningRate: 1e-5, trainingTolerance: 5e-3 },
  { model: 'HuggingFaceTB/SmolLM2-135M', learningRate: 1e-3, targetModules: 'all-linear' },
  { model: 'distilbert/distilgpt2', learningRate: 1e-3, targetModules: ['c_attn'] },
  { model: fixture('vit'), learningRate: 1e-2, targetModules: ['q_proj', 'fc2'] },
];

describe('checkpoints from the Hugging Face Hub @long', function () {
  this.timeout(1_800_000);
  let python: string;
  let folder: string;
  before(() => {
    python = transformersPython();
  });
  beforeEach(() => {
    folder = mkdtempSync(join(tmpdir(), 'hayate-hugging-face-'));
  });
  afterEach(() => rmSync(folder, { recursive: true }));

  for (const { trainingTolerance = tolerance, ...given } of cases) {
    const library = given.targetModules === undefined ? 'transformers' : 'PEFT';
    it(`${given.model.split('/').at(-1)}: logits, three AdamW steps and the export match ${library}`, async () => {
      const [exportFolder, output] = [join(folder, 'export'), join(folder, 'reference.safetensors')];
      const { before, losses, after } = await fineTune(given, exportFolder, await openEngine('xla'));
      const args = [fixture('../reference.py'), 'compare', JSON.stringify(given), exportFolder, output];
      execFileSync(python, args, { stdio: 'pipe' });
      const expected = await readSafetensors(output);
      const errors = Object.entries({ before, losses, after, exported: after }).map(
        ([key, values]) => [key, relativeError(values, expected[key]?.data)] as const,
      );
      const change = relativeError(after, before);
      console.log(
        `      ${[...errors, ['change', change] as const].map(([key, value]) => `${key} ${value.toExponential(1)}`).join(', ')}`,
      );
      assert.ok(change > 100 * trainingTolerance, 'training must change the logits by much more than the tolerance');
      for (const [key, error] of errors)
        assert.ok(error < (key === 'losses' || key === 'after' ? trainingTolerance : tolerance), `${key}: ${error}`);
    });
  }
});
