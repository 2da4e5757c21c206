import assert from 'node:assert/strict';
import { peakBytes } from '../compile/budget/peak.ts';
import { buildTraining } from '../compile/build.ts';
import type { Engine } from '../engine/engine.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import type { CompletionOptions, TrainingProgram } from '../program/define.ts';
import { postedOf, trainSingleRank } from './testing/train-single-rank.ts';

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
  const training = await buildTraining({ ...request, lossChunks: 8 });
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
