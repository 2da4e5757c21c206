import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { peakBytes } from '../../compile/budget/peak.ts';
import { buildTraining } from '../../compile/build.ts';
import { planDecoder } from '../../compile/plan-decoding.ts';
import type { Engine } from '../../engine/engine.ts';
import { openTestEngine } from '../../engine/testing/test-engines.ts';
import type { LayersModel } from '../../engine/tf.ts';
import { isCausal } from '../../models/hugging-face/config.ts';
import { fromPretrained } from '../../models/hugging-face/from-pretrained.ts';
import { addMixtral, addSmolLm3, cases, fixture, start } from '../../models/hugging-face/testing/fine-tune.ts';
import type { CompletionOptions, TrainingProgram } from '../../program/define.ts';
import { postedOf, trainSingleRank } from '../testing/train-single-rank.ts';

const [length, vocabSize] = [32, 1024];
/** The token that the model always predicts. bfloat16 cannot represent its id. */
const favorite = 1001;

const model: CompletionOptions['model'] = (tf, inputLength) => {
  const weights = [tf.zeros([2, vocabSize]), tf.tensor1d(new Float32Array(vocabSize).with(favorite, 9))];
  return tf.sequential({
    layers: [
      tf.layers.embedding({ inputDim: vocabSize, outputDim: 2, inputLength }),
      tf.layers.dense({ units: vocabSize, weights }),
    ],
  });
};
const tokenizer = {
  vocabSize,
  encode: (text: string) => text.split(' ').map(Number),
  decode: (tokens: number[]) => tokens.join(' '),
} as CompletionOptions['tokenizer'];
const prompt = Array(length).fill(1).join(' ');
const data = () => ({ numSamples: 1, x: new Int32Array(length), y: new Int32Array(length) });
const program: TrainingProgram = {
  model: (tf) => model(tf, length),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.01 }),
  data,
  validation: { data, completions: () => ({ model, tokenizer, prompts: [prompt], maxNewTokens: 2 }) },
};

async function checkChunkedDecoding(engine: Engine): Promise<void> {
  const request = { program, parameters: {}, batchSize: 1, seed: 1, recycling: true, singleRank: true, engine };
  const training = await buildTraining({ ...request, fixed: { lossChunks: 8 } });
  const result = await trainSingleRank(training, { steps: 1 });
  assert.deepEqual(postedOf(result, 'completions')[0]?.samples, [{ prompt, completion: ` ${favorite} ${favorite}` }]);
  const [measured, predicted] = [result.finished.measuredPeakBytes, peakBytes(training)];
  assert.ok(measured <= predicted, `${measured} of ${predicted} bytes`);
}

describe('completions of a long prompt with a chunked loss', function () {
  this.timeout(60_000);

  it('stay within the predicted peak', async () => checkChunkedDecoding(await openTestEngine('wasm')));

  it('have exact token ids in bfloat16 @native', async () => {
    const engine = await openTestEngine('xla', { precision: 'bfloat16' });
    await checkChunkedDecoding(engine).finally(() => engine.dispose());
  });
});

describe('the validations that generate', () => {
  /** A generation takes one second, and a step takes `stepMs`. */
  async function generatedSteps(stepMs: number, stopStep?: number): Promise<number[]> {
    let nowMs = 0;
    const encode = () => {
      nowMs += 1000;
      return [1];
    };
    const completions = () => ({ model, tokenizer: { ...tokenizer, encode }, prompts: ['1'], maxNewTokens: 1 });
    const validation = { data, everySteps: 1, onStart: true, completions };
    const request = { parameters: {}, batchSize: 1, seed: 1, recycling: true, engine: await openTestEngine('wasm') };
    const steps: number[] = [];
    await trainSingleRank(await buildTraining({ ...request, program: { ...program, validation } }), {
      steps: 12,
      clock: () => nowMs,
      post(message) {
        if (message.kind === 'phase' && message.phase === 'validating') nowMs += stepMs;
        if (message.kind === 'completions') steps.push(message.step);
      },
      reportValidation: async ({ step }) => ({ isBest: false, ...(step === stopStep && { stopReason: 'enough' }) }),
    });
    return steps;
  }

  it('are all if steps are slow', async () => assert.equal((await generatedSteps(60_000)).length, 13));

  it('are as many as fit into 5 % of the time', async () => {
    // The job takes 137 s, of which 5 % are 6.85 s.
    assert.deepEqual(await generatedSteps(10_000), [0, 5, 7, 9, 11, 12]);
  });

  it('include the first and the last, also after an early stop, and each only once', async () => {
    assert.deepEqual(await generatedSteps(1), [0, 12]);
    assert.deepEqual(await generatedSteps(1, 3), [0, 3]);
    assert.deepEqual(await generatedSteps(60_000, 2), [0, 1, 2]);
  });
});

describe('completions with a cache', function () {
  this.timeout(300_000);
  const trainedLength = 16;
  const prompts = ['3', '9 4 17 5 22 8 1', '7 7 30 2 11 6 19 13 5 21'];
  const maxNewTokens = 6;

  /** The completions before training, and the kind of decoder. */
  async function complete(name: string, engine: Engine, change = (model: LayersModel) => model) {
    await addSmolLm3();
    await addMixtral();
    const { build } = await fromPretrained(fixture(name), {
      config: name === 'gpt2' ? {} : { max_position_embeddings: 64 },
    });
    const rows = () => ({ numSamples: 2, x: new Int32Array(2 * trainedLength), y: new Int32Array(2 * trainedLength) });
    const model: CompletionOptions['model'] = (tf, sequenceLength) => change(build(tf, { sequenceLength }));
    const completions = () => ({ model, tokenizer, prompts, maxNewTokens });
    const { training, state } = await start(
      {
        ...program,
        model: (tf) => build(tf, { sequenceLength: trainedLength }),
        data: rows,
        validation: { data: rows, onStart: true, completions },
      },
      engine,
    );
    const decoder = await planDecoder(training, { model, maxNewTokens, prompts: prompts.length, promptLength: 10 });
    const result = await trainSingleRank(training, { state, steps: 0 });
    assert.ok(result.finished.measuredPeakBytes <= peakBytes(training));
    return { kind: decoder.kind, samples: postedOf(result, 'completions')[0]!.samples };
  }

  /** The fixtures of the built-in programs compare whole forward passes, and the first tokens, with transformers. */
  async function compare(name: string, engine: Engine): Promise<void> {
    const withCustomLayer = (model: LayersModel) => {
      model.layers.at(-1)!.getClassName = () => 'Custom';
      return model;
    };
    const { kind, samples } = await complete(name, engine, withCustomLayer);
    assert.equal(kind, 'uncached');
    assert.deepEqual(await complete(name, engine), { kind: 'cached', samples });
  }

  const classOf = (name: string) => JSON.parse(readFileSync(fixture(`${name}/config.json`), 'utf8')).architectures[0];
  const names = [...new Set(Object.values(cases).map(({ model }) => model))].filter((name) => isCausal(classOf(name)));
  for (const name of names) {
    const isQuick = ['gpt2', 'gemma3', 'qwen3_5_text', 'qwen3_moe', 'nemotron_h', 'gpt_oss'].includes(name);
    it(`equal those of whole forward passes for ${name} ${isQuick ? '@integration' : '@long'}`, async () =>
      compare(name, await openTestEngine('wasm')));
  }

  for (const name of ['llama3', 'qwen3_5_text', 'qwen3_moe'])
    it(`equal them with XLA for ${name} ${name === 'llama3' ? '@native' : '@long'}`, async () => {
      const engine = await openTestEngine('xla');
      await compare(name, engine).finally(() => engine.dispose());
    });
});
