import assert from 'node:assert/strict';
import { cpSync, mkdtempDisposableSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { learningRateAt } from '../compile/optimizer/learning-rate.ts';
import type { PackedDataset } from '../data/corpus/sequence.ts';
import { imageFolder } from '../data/image/folder.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { addSmolLm3, fixture, start } from '../models/hugging-face/testing/fine-tune.ts';
import { type BuiltinName, loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';
import { bits, postedOf, trainSingleRank } from '../step/testing/train-single-rank.ts';
import { optimizer, validationSchedule } from './fine-tuning.ts';

const examples = join(import.meta.dirname, '../../deploy/examples');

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

  const completions = JSON.parse(readFileSync(fixture('completions-by-model.json'), 'utf8'));
  for (const [model, expected] of Object.entries(completions))
    it(`causal-lm completes a prompt like transformers, and trains ${model}${model === 'qwen3_5' ? '' : ' @long'}`, async () => {
      const folder = mkdtempSync(join(tmpdir(), 'hayate-completions-'));
      try {
        await addSmolLm3();
        cpSync(fixture(model), folder, { recursive: true });
        cpSync(fixture('llama3/tokenizer.json'), join(folder, 'tokenizer.json'));
        const generation = { prompts: ['hi'], maxNewTokens: 6 };
        const result = await train('causal-lm', {
          model: folder,
          lora: {},
          learningRate: 0.05,
          ...text,
          ...generation,
        });
        assert.deepEqual(postedOf(result, 'completions')[0]?.samples, [expected]);
        const [first = 0, last = Infinity] = result.measured.map(({ metrics }) => metrics['loss']);
        assert.ok(last < first, `${first} to ${last}`);
      } finally {
        rmSync(folder, { recursive: true });
      }
    });

  it('image-classification has the same classes, samples and weights with each kind of hidden file', async () => {
    const outcomeWith = async (hidden?: string) => {
      using folder = mkdtempDisposableSync(join(tmpdir(), 'hayate-hidden-'));
      cpSync(images.data, folder.path, { recursive: true });
      const image = join(import.meta.dirname, '../data/image/testing/rgb.jpg');
      // The `._` files of macOS have the extension of an image, but another content.
      if (hidden !== undefined)
        cpSync(hidden.includes('/._') ? import.meta.filename : image, join(folder.path, hidden));
      const parameters = { model: fixture('vit'), data: folder.path };
      const { training, measured, finished } = await train('image-classification', parameters);
      const { classes, numSamples, pathOf } = imageFolder(folder.path);
      const samples = Array.from({ length: numSamples }, (_, at) => pathOf(at));
      return [training.model.pretrained?.config['label2id'], classes, samples, measured, bits(finished.state)];
    };
    const expected = await outcomeWith();
    for (const hidden of [
      '.ipynb_checkpoints/a.jpg',
      'vertical/.ipynb_checkpoints/a.jpg',
      'vertical/._a.jpg',
      '__MACOSX/vertical/._a.jpg',
    ])
      assert.deepEqual(await outcomeWith(hidden), expected, hidden);
  });

  it('image-classification keeps the labels of a head that has the classes of the folder', async () => {
    const config = { id2label: { 0: 'vertical', 1: 'diagonal', 2: 'horizontal' } };
    const { training } = await train('image-classification', { model: fixture('vit'), config, ...images });
    assert.deepEqual(training.model.pretrained?.config['id2label'], config.id2label);
    assert.deepEqual(training.model.metadata?.classes, Object.values(config.id2label));
  });

  it('causal-lm trains on text, and prompts with the first words of an indented document', async () => {
    const data = mkdtempSync(join(tmpdir(), 'hayate-text-'));
    try {
      writeFileSync(join(data, 'a.txt'), '        one two  three four five six seven\neight nine');
      const files = { data, validationData: data };
      const result = await train('causal-lm', {
        model: fixture('llama3'),
        ...files,
        sequenceLength: 8,
        maxNewTokens: 1,
      });
      assert.equal(postedOf(result, 'completions')[0]?.samples[0]?.prompt, 'one two three four five six');
    } finally {
      rmSync(data, { recursive: true });
    }
  });

  for (const [engine, models, tag] of [
    ['wasm', ['llama3', 'gemma3', 'gpt2'], ''],
    ['xla', ['llama3'], ' @native'],
    ['xla', ['gemma3', 'gpt2'], ' @long'],
  ] as const)
    for (const model of models)
      it(`causal-lm has the same loss and updates with and without packing, for ${model} on ${engine}${tag}`, async () => {
        const folder = mkdtempSync(join(tmpdir(), 'hayate-packing-'));
        try {
          cpSync(fixture(model), folder, { recursive: true });
          cpSync(fixture('llama3/tokenizer.json'), join(folder, 'tokenizer.json'));
          const data = join(folder, 'a.jsonl');
          const chats = ['ab', 'cde'].map((content) => ['user', 'assistant'].map((role) => ({ role, content })));
          writeFileSync(data, chats.map((messages) => JSON.stringify({ messages })).join('\n'));
          const chatTemplate = join(folder, 'a.jinja');
          writeFileSync(chatTemplate, '{% for m in messages %}{{ m.content }}.{% endfor %}');
          writeFileSync(join(folder, 'generation_config.json'), '{"eos_token_id": [0, 28]}');
          const common = { model: folder, data, validationData: data, chatTemplate, sequenceLength: 12, prompts: [] };
          const config = model === 'gpt2' ? { embd_pdrop: 0, resid_pdrop: 0 } : {};
          // A batch has both rows once, or else twice the sample that holds both.
          const run = (packing: boolean) =>
            train('causal-lm', { ...common, config, learningRate: 0.01, packing }, engine);
          const [packed, padded] = [await run(true), await run(false)];
          assert.deepEqual([packed.training.data.samples, padded.training.data.samples], [1, 2]);
          for (const at of [0, -1]) {
            const [actual, expected] = [packed, padded].map(({ measured }) => measured.at(at)?.metrics['loss']);
            assert.ok(Math.abs(actual! - expected!) < 1e-4, `${actual} and ${expected}`);
          }
        } finally {
          rmSync(folder, { recursive: true });
        }
      });

  it('causal-lm takes its length from the data, and holds out whole rows', async () => {
    const folder = mkdtempSync(join(tmpdir(), 'hayate-split-'));
    try {
      const data = join(folder, 'a.txt');
      const letters = 'abcdefghijkl'.split('');
      const program = await loadBuiltin('causal-lm');
      for (const [repeats, expectedLength] of [
        [10, 16],
        [100, 32],
      ] as const) {
        writeFileSync(data, letters.map((letter) => letter.repeat(repeats)).join('\n'));
        const context = { parameters: parseParameters(program, { model: fixture('llama3'), data }) } as never;
        const labelsOf = async (dataset: unknown) => {
          const { numSamples, getItem } = dataset as PackedDataset;
          const samples = await Array.fromAsync({ length: numSamples }, (_, at) => getItem(at));
          assert.equal(samples[0]!.y.length, expectedLength);
          return [...new Set(samples.flatMap(({ y }) => [...y].filter((id) => id > 0)))].sort((a, b) => a - b);
        };
        const validated = await labelsOf(await program.validation!.data(context));
        const all = [...validated, ...(await labelsOf(await program.data(context)))].sort((a, b) => a - b);
        assert.ok(validated.length > 0);
        assert.deepEqual(all, [2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13]);
      }
    } finally {
      rmSync(folder, { recursive: true });
    }
  });

  it('causal-lm skips as many bad rows as its parameter allows, also when it chooses the length and prompts', async () => {
    const folder = mkdtempSync(join(tmpdir(), 'hayate-skip-'));
    try {
      const data = join(folder, 'a.jsonl');
      writeFileSync(data, ['{"other":1}', '{"text":1}', '{"text":"abc"}', '{"text":"defg"}'].join('\n'));
      const parameters = { model: fixture('llama3'), data, maxNewTokens: 1 };
      await assert.rejects(train('causal-lm', { ...parameters, maxSkippedSamples: 1 }), /line 2.*which is 1/);
      const result = await train('causal-lm', { ...parameters, maxSkippedSamples: 2 });
      assert.equal(postedOf(result, 'completions')[0]?.samples[0]?.prompt, 'defg');
    } finally {
      rmSync(folder, { recursive: true });
    }
  });

  it("name their own parameter for one of PEFT's or Axolotl's", async () => {
    const program = await loadBuiltin('causal-lm');
    const given = { model: 'a/b', data: '/a', lora: { r: 8, lora_alpha: 16 }, specialTokens: [] };
    const hints = /did you mean addedTokens\?.*write rank for r; write alpha for lora_alpha/s;
    assert.throws(() => parseParameters(program, given), hints);
  });

  it('give the valid forms of targetModules', async () => {
    const program = await loadBuiltin('causal-lm');
    const parse = (targetModules: unknown) =>
      parseParameters(program, { model: 'a/b', data: '/a', lora: { targetModules } });
    const forms = /lora\.targetModules: must be all-linear, or a list of modules such as \[q_proj, v_proj\]/;
    for (const invalid of ['all', 'q_proj', [], [1], true]) assert.throws(() => parse(invalid), forms);
    for (const valid of ['all-linear', ['q_proj', 'v_proj']]) parse(valid);
  });

  it('clip the gradients to maxGradNorm, unless it is 0', async () => {
    const program = await loadBuiltin('causal-lm');
    const clipping = (maxGradNorm?: number) =>
      optimizer(parseParameters(program, { model: 'a/b', data: '/a', maxGradNorm }) as never).clip;
    assert.deepEqual([undefined, 0.3, 0].map(clipping), [{ globalNorm: 1 }, { globalNorm: 0.3 }, undefined]);
  });

  it('refuse a model for another task', async () => {
    await assert.rejects(
      train('causal-lm', { model: fixture('bert'), ...text }),
      /llama, mistral, .*qwen3.*, not bert/,
    );
    await assert.rejects(train('image-classification', { model: fixture('gpt2'), ...images }), /resnet, not gpt2/);
  });

  it("have the learning rates of transformers' cosine_with_min_lr, and pass on Adam's settings", async () => {
    const program = await loadBuiltin('causal-lm');
    const common = { model: 'a/b', data: '/a', learningRate: 2, warmupSteps: 2, lrSchedulerType: 'cosine_with_min_lr' };
    // From get_scheduler('cosine_with_min_lr', optimizer, 2, 6, { min_lr_rate: 0.1 }).
    const expected = [0, 1, 2, 1.736396, 1.1, 0.463604, 0.2];
    for (const lrSchedulerKwargs of [{ minLr: 0.2 }, { minLrRate: 0.1 }]) {
      const adam = { adamBeta1: 0.8, adamBeta2: 0.95, adamEpsilon: 1e-6 };
      const options = optimizer(parseParameters(program, { ...common, ...adam, lrSchedulerKwargs }) as never);
      const rates = expected.map((_, step) => Number(learningRateAt(options.learningRate, step, 6).toFixed(6)));
      assert.deepEqual(rates, expected);
      assert.partialDeepStrictEqual(options, { beta1: 0.8, beta2: 0.95, epsilon: 1e-6 });
    }
  });

  it('pass on early stopping, and refuse a setting that would have no effect', async () => {
    for (const name of ['causal-lm', 'dpo', 'text-classification', 'image-classification'] as const) {
      const program = await loadBuiltin(name);
      const parse = (given: object) => parseParameters(program, { model: 'a/b', data: '/a', ...given }) as never;
      const schedule = validationSchedule(parse({ earlyStoppingPatience: 2, earlyStoppingThreshold: 0.1 }));
      assert.deepEqual(schedule, { everyEpochs: 1, patience: 2, minDelta: 0.1 });
      for (const [given, error] of [
        [{ earlyStoppingPatience: 2, validationSplit: 0 }, /turns validation off/],
        [{ earlyStoppingThreshold: 0.1 }, /needs earlyStoppingPatience/],
        [{ patience: 2 }, /did you mean earlyStoppingPatience/],
        [{ lrSchedulerType: 'cosine_with_min_lr' }, /either minLr or minLrRate/],
        [{ lrSchedulerKwargs: { minLr: 0.1 } }, /needs lrSchedulerType: cosine_with_min_lr/],
        [{ reportTo: 'wandb' }, /no such parameter/],
      ] as const)
        assert.throws(() => parse(given), error);
    }
  });
});
