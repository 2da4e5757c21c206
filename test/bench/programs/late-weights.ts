import { defineTraining } from '@hayate/worker/program/define.ts';
import { z } from 'zod';

const imageSize = 256;

/**
 * A model for emulated GPUs that do not compute. As in AlexNet, the first layers have nearly all the arithmetic, and a
 * late layer has nearly all the weights. Unlike AlexNet, it is cut into segments although its tensors are small.
 */
export default defineTraining({
  parameters: z.object({}),
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.inputLayer({ inputShape: [imageSize, imageSize, 1] }),
        ...Array.from({ length: 4 }, () => tf.layers.conv2d({ filters: 1, kernelSize: 127, padding: 'same' })),
        tf.layers.averagePooling2d({ poolSize: 8 }),
        tf.layers.flatten(),
        tf.layers.dense({ units: 1024 }),
        tf.layers.dense({ units: 2 }),
      ],
    }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.01 }),
  *data({ batchSize }) {
    const batch = { x: new Float32Array(batchSize * imageSize ** 2), y: new Int32Array(batchSize) };
    for (;;) yield batch;
  },
});
