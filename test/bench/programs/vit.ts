import { imageParameters, syntheticImages } from '@hayate/worker/builtin/synthetic.ts';
import { transformer, transformerOptimizer, transformerParameters } from '@hayate/worker/builtin/transformer.ts';
import { defineTraining } from '@hayate/worker/program/define.ts';
import { applyLayers, classToken, classTokenPooling, positionEmbedding } from '@hayate/worker/program/layers.ts';
import { z } from 'zod';

/** ViT-B/16 (Dosovitskiy et al., 2020): 86,567,656 parameters for 224 × 224 images and 1000 classes. */
export default defineTraining({
  parameters: imageParameters({ smallest: 1, learningRate: 1e-4 })
    .pick({ imageSize: true, classes: true })
    .extend({ ...transformerParameters, patchSize: z.int().min(1).default(16) })
    .refine(({ imageSize, patchSize }) => imageSize % patchSize === 0, {
      path: ['patchSize'],
      error: 'must divide imageSize',
    }),
  model: (tf, { imageSize, patchSize, classes, ...sizes }) => {
    const inputs = tf.input({ shape: [imageSize, imageSize, 3] });
    const embedded = applyLayers(
      inputs,
      tf.layers.conv2d({ name: 'patches', filters: sizes.hiddenSize, kernelSize: patchSize, strides: patchSize }),
      tf.layers.reshape({ targetShape: [(imageSize / patchSize) ** 2, sizes.hiddenSize] }),
      classToken({ name: 'class' }),
      positionEmbedding({ name: 'positions' }),
    );
    const hidden = transformer(tf, embedded, { ...sizes, causal: false, activation: 'gelu', epsilon: 1e-6 });
    const head = tf.layers.dense({ name: 'head', units: classes });
    return tf.model({ inputs, outputs: applyLayers(hidden, classTokenPooling(), head) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: transformerOptimizer,
  data: syntheticImages,
});
