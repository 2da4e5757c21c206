import { defineTraining, imageFolder, transforms } from 'hayate';
import { z } from 'zod';

/** ImageNet's standard augmentation. The benchmark only reads the data. */
export default defineTraining({
  parameters: z.object({ folder: z.string(), cacheBytes: z.number() }),
  model: (tf) =>
    tf.sequential({ layers: [tf.layers.flatten({ inputShape: [224, 224, 3] }), tf.layers.dense({ units: 2 })] }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.001 }),
  data: ({ parameters: { folder, cacheBytes } }) =>
    imageFolder(folder, {
      transforms: [transforms.randomResizedCrop(224), transforms.randomHorizontalFlip()],
      cacheBytes,
    }),
});
