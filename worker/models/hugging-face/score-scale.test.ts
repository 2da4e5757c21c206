import assert from 'node:assert/strict';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { openTestEngine } from '../../engine/testing/test-engines.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { TrainingProgram } from '../../program/define.ts';
import type { ScoreScale } from '../../program/pretrained.ts';
import { postedOf, trainSingleRank } from '../../step/testing/train-single-rank.ts';
import { trainedModel, writeModel } from '../export/write-model.ts';
import { fromPretrained } from './from-pretrained.ts';
import { fixture, logitsOf, readSafetensors, relativeError, start } from './testing/fine-tune.ts';

const scoreScale = { means: [500, -20], deviations: [300, 4] };
const standardized = Float32Array.of(1, -0.5, -1, 0.25);
const scores = standardized.map((value, at) => value * scoreScale.deviations[at % 2]! + scoreScale.means[at % 2]!);
const tokens = (of: (at: number) => number) => Int32Array.from({ length: 16 }, (_, at) => of(at));
const x = { input_ids: tokens((at) => 1 + at), attention_mask: tokens(() => 1), token_type_ids: tokens(() => 0) };

describe('a head that learns standardized scores', () => {
  /** Trains for three steps with SGD, whose updates show the size of the gradients. */
  async function train(model: string, y: Float32Array, scale: ScoreScale | undefined, lora?: object) {
    const engine = await openTestEngine('wasm');
    const config = { hidden_dropout_prob: 0, attention_probs_dropout_prob: 0 };
    const { build } = await fromPretrained(model, { config });
    const program: TrainingProgram = {
      model: (tf) => build(tf, { sequenceLength: 8, labels: ['price', 'age'], scoreScale: scale, lora }),
      loss: 'meanSquaredError',
      optimizer: () => ({ kind: 'sgd', learningRate: 0.05 }),
      *data() {
        for (;;) yield { x, y };
      },
    };
    try {
      const { training, state } = await start(program, engine);
      const before = await logitsOf(training, state, { ...x, y }, engine);
      const result = await trainSingleRank(training, { state, steps: 3 });
      const trained = { ...state, ...result.finished.state };
      const after = await logitsOf(training, trained, { ...x, y }, engine);
      const save = (folder: string) =>
        writeModel(folder, trainedModel(training.model, trained), ['huggingface'], defaultStorage);
      return { before, after, firstLoss: postedOf(result, 'step')[0]!.loss!, save };
    } finally {
      engine.dispose();
    }
  }

  it("learns what a plain head learns from standardized targets, and reports the loss in the user's unit", async () => {
    using work = mkdtempDisposableSync(join(tmpdir(), 'hayate-scale-'));
    const plain = await train(fixture('bert'), standardized, undefined);
    const scaled = await train(fixture('bert'), scores, scoreScale);
    const squaredErrors = scaled.before.map((value, at) => (value - scores[at]!) ** 2);
    assert.ok(Math.abs(scaled.firstLoss / (squaredErrors.reduce((a, b) => a + b) / 4) - 1) < 1e-5);
    const weightsOf = async (name: string, { save }: typeof plain) => {
      await save(join(work.path, name));
      return await readSafetensors(join(work.path, name, 'model.safetensors'));
    };
    const expected = await weightsOf('plain', plain);
    for (const [key, { data }] of Object.entries(await weightsOf('scaled', scaled))) {
      const folded = expected[key]!.data.map((value, at) => {
        const output = Math.floor((2 * at) / data.length);
        const mean = key === 'classifier.bias' ? scoreScale.means[output]! : 0;
        return key.startsWith('classifier.') ? value * scoreScale.deviations[output]! + mean : value;
      });
      assert.ok(relativeError(data, folded) < 1e-4, key);
    }
  });

  for (const lora of [undefined, { rank: 2 }])
    it(`gives the same scores from its ${lora ? 'adapter' : 'export'}, also in a stage with another scale`, async () => {
      using work = mkdtempDisposableSync(join(tmpdir(), 'hayate-scale-'));
      const { after, save } = await train(fixture('bert'), scores, scoreScale, lora);
      await save(work.path);
      for (const scale of [undefined, { means: [100, 0], deviations: [50, 9] }])
        assert.ok(relativeError((await train(work.path, scores, scale, lora)).before, after) < 1e-5);
    });
});
