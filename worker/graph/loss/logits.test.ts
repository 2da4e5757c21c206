import assert from 'node:assert/strict';
import type { Tensor, Tf } from '../../engine/tf.ts';
import { GraphError } from '../../errors/graph-error.ts';
import type { LossName, TrainingProgram } from '../../program/define.ts';
import { captureTraining } from '../capture.ts';

const capture = (program: TrainingProgram) => captureTraining({ program, parameters: {}, batchSize: 8, seed: 5 });

describe('a cross entropy of a model that predicts probabilities', () => {
  const hidden = (t: Tf) => [
    t.layers.dense({ inputShape: [4], units: 6, activation: 'relu' }),
    t.layers.reshape({ targetShape: [2, 3] }),
  ];
  const ending = (loss: LossName, last: (t: Tf) => Tf['layers']['Layer']['prototype'][]): TrainingProgram => ({
    model: (t) => t.sequential({ layers: [...hidden(t), ...last(t)] }),
    loss,
    optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
    data: () => [],
  });
  const softmax = (t: Tf) => t.layers.dense({ units: 3, activation: 'softmax' });
  const sigmoid = (t: Tf) => t.layers.dense({ units: 3, activation: 'sigmoid' });
  const byHand = (t: Tf) => {
    class Interpolation extends t.layers.Layer {
      static className = 'Shares';
      override call(inputs: Tensor | Tensor[]): Tensor {
        const powers = t.exp(Array.isArray(inputs) ? (inputs[0] as Tensor) : inputs);
        return t.div(powers, t.sum(powers, -1, true));
      }
    }
    return new Interpolation({});
  };
  const cases: Record<string, [TrainingProgram, RegExp]> = {
    'dropout after a softmax': [
      ending('softmaxCrossEntropy', (t) => [softmax(t), t.layers.dropout({ rate: 0.5 })]),
      /Multiply/,
    ],
    'a softmax whose class axis is moved': [
      ending('sparseSoftmaxCrossEntropy', (t) => [softmax(t), t.layers.permute({ dims: [2, 1] })]),
      /Softmax.*classes on the last axis/,
    ],
    'the mean of softmaxes': [
      ending('softmaxCrossEntropy', (t) => [softmax(t), t.layers.globalAveragePooling1d({})]),
      /Mean/,
    ],
    'the maximum of sigmoids': [
      ending('sigmoidCrossEntropy', (t) => [sigmoid(t), t.layers.globalMaxPooling1d({})]),
      /Max/,
    ],
    'a sigmoid instead of a softmax': [ending('softmaxCrossEntropy', (t) => [sigmoid(t)]), /Sigmoid.*end.*softmax/],
    'a softmax instead of a sigmoid': [ending('sigmoidCrossEntropy', (t) => [softmax(t)]), /Softmax.*end.*sigmoid/],
    'a softmax written by hand': [
      ending('softmaxCrossEntropy', (t) => [t.layers.dense({ units: 3 }), byHand(t)]),
      /RealDiv/,
    ],
    'a hard sigmoid': [
      ending('sigmoidCrossEntropy', (t) => [t.layers.dense({ units: 3, activation: 'hardSigmoid' })]),
      /ClipByValue/,
    ],
  };
  for (const [name, [subject, words]] of Object.entries(cases)) {
    it(`rejects ${name} with advice`, () =>
      assert.rejects(capture(subject), (error: unknown) => {
        assert.ok(error instanceof GraphError, String(error));
        for (const word of [/predicts probabilities/, words, /loss as a function/]) assert.match(error.message, word);
        return true;
      }));
  }

  it('rejects a softmax over a single class', async () => {
    for (const activation of ['linear', 'softmax'] as const) {
      const subject = ending('softmaxCrossEntropy', (t) => [t.layers.dense({ units: 1, activation })]);
      await assert.rejects(
        capture(subject),
        /one unit, whose softmax is always 1; for binary classification, write sigmoidCross/,
      );
    }
  });

  it('treats outputs as logits if a softmax or sigmoid is only an intermediate op', async () => {
    for (const last of [
      (t: Tf) => [softmax(t), t.layers.dense({ units: 3 })],
      (t: Tf) => [softmax(t), t.layers.batchNormalization()],
      (t: Tf) => [t.layers.dense({ units: 3, activation: 'swish' })],
      (t: Tf) => [t.layers.gru({ units: 3, recurrentActivation: 'sigmoid' })],
    ]) {
      await capture(ending('softmaxCrossEntropy', last));
    }
  });
});
