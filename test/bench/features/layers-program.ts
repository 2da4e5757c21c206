import * as hayate from '@hayate/worker/api.ts';
import { generator } from '@hayate/worker/engine/random.ts';
import type { Tf } from '@hayate/worker/engine/tf.ts';
import { z } from 'zod';

const { applyLayers } = hayate;
const vocabularySize = 1000;
const numSamples = 64;
/** PyTorch's gates. The default orthogonal initializer is slow in TensorFlow.js, whatever the engine. */
const cell = { units: 32, recurrentActivation: 'sigmoid', recurrentInitializer: 'glorotUniform' } as const;

type Block = (x: hayate.SymbolicTensor, tf: Tf) => hayate.SymbolicTensor;

/** Applies `layer` to one projection of `x` for each shape. */
const onProjections =
  (layer: () => hayate.Layer, ...shapes: number[][]): Block =>
  (x, tf) => {
    const length = x.shape[1]!;
    const project = (shape: number[]) =>
      applyLayers(
        x,
        tf.layers.dense({ units: shape.reduce((a, b) => a * b) }),
        tf.layers.reshape({ targetShape: [length, ...shape] }),
      );
    return applyLayers(shapes.map(project), layer(), tf.layers.reshape({ targetShape: [length, -1] }));
  };

export const recurrentBlocks: Readonly<Record<string, Block>> = {
  lstm: (x, tf) => applyLayers(x, tf.layers.lstm(cell)),
  gru: (x, tf) => applyLayers(x, tf.layers.gru(cell)),
  simpleRNN: (x, tf) => applyLayers(x, tf.layers.simpleRNN(cell)),
  bidirectional: (x, tf) => applyLayers(x, tf.layers.bidirectional({ layer: tf.layers.lstm(cell) })),
  masked: (x, tf) => applyLayers(x, tf.layers.masking(), tf.layers.lstm(cell)),
};

export const exportedBlocks: Readonly<Record<string, Block>> = {
  multiHeadAttention: (x) =>
    applyLayers(x, hayate.multiHeadAttention({ numHeads: 2, causal: true, rotary: { theta: 10_000 } })),
  causalAttention: onProjections(hayate.causalAttention, [2, 16], [2, 16], [2, 16]),
  latentAttention: onProjections(
    () => hayate.latentAttention({ rotary: { frequencies: [1, 0.1, 0.01, 0.001] } }),
    [2, 24],
    [2, 32],
    [8],
  ),
  routedExperts: (x) => applyLayers(x, hayate.routedExperts({ numExperts: 8, topK: 2, units: 64 })),
  gatedDeltaRule: onProjections(() => hayate.gatedDeltaRule({ numKeyHeads: 2, keyHeadDim: 16 }), [96], [2], [2]),
  mamba2: onProjections(() => hayate.mamba2({ numHeads: 2, headDim: 16, stateSize: 16 }), [98]),
  'the other layers': (x, tf) => {
    const normalized = applyLayers(
      x,
      hayate.positionEmbedding(),
      hayate.classToken(),
      hayate.rmsNormalization(),
      hayate.scale(),
    );
    const widened = applyLayers(normalized, hayate.loraDense({ units: 128, rank: 8 }));
    const halves = hayate.split({ sizes: [64, 64] }).apply(widened) as hayate.SymbolicTensor[];
    return applyLayers(
      halves,
      tf.layers.add(),
      hayate.swiGlu(),
      tf.layers.dense({ units: 32 }),
      hayate.classTokenPooling(),
    );
  },
};

/** Classifies random sequences with one block between an embedding and a dense layer. */
export default hayate.defineTraining({
  parameters: z.object({ block: z.string(), length: z.int(), width: z.int() }),
  model: (tf, { block, length, width }) => {
    const inputs = tf.input({ shape: [length], dtype: 'int32' });
    const embedded = applyLayers(inputs, tf.layers.embedding({ inputDim: vocabularySize, outputDim: width }));
    const hidden = (recurrentBlocks[block] ?? exportedBlocks[block])!(embedded, tf);
    const pooled = hidden.shape.length > 2 ? applyLayers(hidden, tf.layers.globalAveragePooling1d({})) : hidden;
    return tf.model({ inputs, outputs: applyLayers(pooled, tf.layers.dense({ units: 2 })) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'adam', learningRate: 0.001 }),
  data: ({ parameters: { length }, seed }) => {
    const random = generator(seed);
    const x = Int32Array.from({ length: numSamples * length }, () => random() * vocabularySize);
    return { numSamples, x, y: Int32Array.from({ length: numSamples }, (_, sample) => sample % 2) };
  },
});
