import { readFileSync } from 'node:fs';
import { type LayersModel, tf } from '../../engine/tf.ts';
import type { TrainingProgram } from '../define.ts';
import {
  classToken,
  classTokenPooling,
  multiHeadAttention,
  positionEmbedding,
  rmsNormalization,
  tiedOutputHead,
} from '../layers.ts';

type Node = ReturnType<typeof tf.input>;
type Layer = LayersModel['layers'][number];

/** Batches of two, padded on the right, on the left, and entirely. */
const tokens = [3, 1, 4, 0, 0, 0, 5, 2, 6, 5];
export const inputValues: Readonly<Record<string, number[]>> = {
  x: tokens,
  mask: tokens.map(Math.sign),
  context: [2, 6, 0, 0, 0, 0],
};

const input = (name: string, length = 5) => tf.input({ name, shape: [length], dtype: 'int32' });
const chain = (x: Node | Node[], ...layers: Layer[]) => layers.reduce((y, layer) => layer.apply(y) as Node, x) as Node;
// The name would not survive TensorFlow.js's conversions between snake case and camel case.
const embed = (maskZero: boolean) =>
  tf.layers.embedding({ name: 'token_Table', inputDim: 7, outputDim: 4, inputLength: 5, maskZero });

const models: Readonly<Record<string, () => LayersModel>> = {
  // The mask crosses a nested model, a residual sum, and the same model again.
  llama: () => {
    const heads = { numHeads: 4, numKeyValueHeads: 2, headDim: 4 };
    const attention = multiHeadAttention({
      name: 'self',
      ...heads,
      causal: true,
      rotary: { theta: 100 },
      useBias: false,
    });
    const [inputs, embedding, hidden] = [input('x'), embed(true), tf.input({ shape: [5, 4] })];
    const attended = chain(hidden, rmsNormalization({ name: 'norm', epsilon: 0.01 }), attention);
    const block = tf.model({ inputs: hidden, outputs: chain([hidden, attended], tf.layers.add()) });
    return tf.model({ inputs, outputs: chain(inputs, embedding, block, block, tiedOutputHead({ embedding })) });
  },
  bert: () => {
    const [x, mask, embedding] = [input('x'), input('mask'), embed(false)];
    const outputs = chain(
      [chain(x, embedding, positionEmbedding({ name: 'positions', maxLength: 6 })), mask],
      multiHeadAttention({ name: 'self', numHeads: 2, kernelInitializer: tf.initializers.heNormal({}) }),
      tf.layers.dense({ name: 'up', units: 4, activation: 'gelu' }),
      tiedOutputHead({ name: 'head', embedding, useBias: true }),
    );
    return tf.model({ inputs: [x, mask], outputs });
  },
  vit: () =>
    tf.sequential({
      layers: [
        tf.layers.inputLayer({ name: 'x', inputShape: [5], dtype: 'int32' }),
        embed(true),
        classToken({ name: 'class' }),
        positionEmbedding({ name: 'positions' }),
        multiHeadAttention({ name: 'self', numHeads: 2, numKeyValueHeads: 1 }),
        tf.layers.dense({ name: 'up', units: 4, activation: 'gelu_new' }),
        classTokenPooling(),
      ],
    }),
  // Only the context has a mask, which must not leak into the self-attention.
  translation: () => {
    const [x, context] = [input('x'), input('context', 3)];
    const source = tf.layers.embedding({ name: 'source', inputDim: 7, outputDim: 6, maskZero: true });
    const outputs = chain(
      [chain(x, embed(false)), chain(context, source)],
      multiHeadAttention({ name: 'cross', numHeads: 2 }),
      multiHeadAttention({ name: 'self', numHeads: 2, causal: true }),
    );
    return tf.model({ inputs: [x, context], outputs });
  },
};

function pattern(name: string, shape: number[]) {
  const values = new Float32Array(tf.util.sizeFromShape(shape)).map((_, at) => 0.7 * Math.sin(name.length + at ** 2));
  return tf.tensor(values, shape);
}

function programOf(name: string): TrainingProgram {
  return {
    model: () => {
      const model = (models[name] as () => LayersModel)();
      for (const weight of model.weights) weight.write(pattern(weight.originalName, weight.shape as number[]));
      return model;
    },
    loss: (_tf, _y, prediction) => tf.sum(tf.mul(prediction, pattern('', prediction.shape))),
    optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
    data: () => [],
  };
}

interface Reference {
  name: string;
  output: number[];
  loss: number;
  gradients: Record<string, number[]>;
}

/** Small models that together use every option of the layers, with the results of layer-references.py. */
export const layerModels = readFileSync(new URL('./layer-references.jsonl', import.meta.url), 'utf8')
  .trim()
  .split('\n')
  .map((line) => JSON.parse(line) as Reference)
  .map((reference) => ({ ...reference, program: programOf(reference.name) }));
