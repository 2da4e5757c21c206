import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { fixture, start } from '../model-files/hugging-face/testing/fine-tune.ts';
import { type BuiltinName, loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';
import { postedOf, trainSingleRank } from '../step/testing/train-single-rank.ts';
import { fineTuningParameters, openSplit } from './fine-tuning.ts';

const examples = join(import.meta.dirname, '../../crds/examples');

async function train(name: BuiltinName, parameters: Record<string, unknown>, engine: 'wasm' | 'xla' = 'wasm') {
  const program = await loadBuiltin(name);
  const { training, state } = await start(program, await openTestEngine(engine), parseParameters(program, parameters));
  return { training, ...(await trainSingleRank(training, { state, steps: 8 })) };
}

describe('the built-in fine-tuning programs', function () {
  this.timeout(300_000);
  const text = { data: join(examples, 'hugging-face/commands.jsonl'), format: 'prompt-completion', sequenceLength: 32 };
  const images = { data: join(examples, 'stripes/training') };

  for (const [engine, tag] of [
    ['wasm', ''],
    ['xla', ' @long'],
  ] as const) {
    it(`causal-lm completes prompts like transformers, and lowers the validation loss on ${engine}${tag}`, async () => {
      const expected: { prompt: string }[] = JSON.parse(readFileSync(fixture('completions.json'), 'utf8'));
      const generation = { prompts: expected.map(({ prompt }) => prompt), maxNewTokens: 6 };
      const result = await train(
        'causal-lm',
        { model: fixture('llama3'), learningRate: 0.05, ...text, ...generation },
        engine,
      );
      const [before, after] = postedOf(result, 'completions');
      assert.deepEqual([before?.step, before?.samples, after?.step], [0, expected, 8]);
      assert.notDeepEqual(after?.samples, expected);
      const [first = 0, last = Infinity] = result.measured.map(({ metrics }) => metrics['loss']);
      assert.ok(last < first - 0.3, `${first} to ${last}`);
    });

    it(`image-classification takes its labels from the folder on ${engine}${tag}`, async () => {
      const { training, measured } = await train('image-classification', { model: fixture('vit'), ...images }, engine);
      assert.deepEqual(training.model.pretrained?.config['label2id'], { diagonal: 0, horizontal: 1, vertical: 2 });
      assert.deepEqual(
        measured.map(({ step, metrics }) => `${step} ${Object.keys(metrics).join()}`),
        ['0 loss,accuracy', '8 loss,accuracy'],
      );
    });
  }

  it('causal-lm trains on text, and prompts with the first words of an indented document', async () => {
    const data = mkdtempSync(join(tmpdir(), 'hayate-text-'));
    try {
      writeFileSync(join(data, 'a.txt'), '        one two  three four five six seven');
      const result = await train('causal-lm', { model: fixture('llama3'), data, sequenceLength: 8, maxNewTokens: 1 });
      assert.equal(postedOf(result, 'completions')[0]?.samples[0]?.prompt, 'one two three four five six');
    } finally {
      rmSync(data, { recursive: true });
    }
  });

  it('refuse a model for another task', async () => {
    await assert.rejects(train('causal-lm', { model: fixture('bert'), ...text }), /gpt2 or llama, not bert/);
    await assert.rejects(train('image-classification', { model: fixture('gpt2'), ...images }), /resnet, not gpt2/);
  });

  it('put every sample into exactly one split', async () => {
    const parameters = fineTuningParameters.parse({ model: '', data: '' });
    for (const numSamples of [2, 10, 11, 29]) {
      const read: number[] = [];
      const getItem = (index: number) => ({ x: Int32Array.of(read.push(index)) });
      for (const split of ['training', 'validation'] as const) {
        const part = await openSplit(split, parameters, () => ({ numSamples, getItem }));
        for (let index = 0; index < part.numSamples; index++) await part.getItem(index, Math.random);
      }
      assert.deepEqual(
        read.sort((a, b) => a - b),
        [...Array(numSamples).keys()],
      );
    }
  });
});
