import { imageParameters, syntheticImages, widened } from '@hayate/worker/builtin/synthetic.ts';
import { defineTraining } from '@hayate/worker/program/define.ts';

/** Convolution channels of each block. Each block ends with max pooling. */
const blocks = [
  [64, 64],
  [128, 128],
  [256, 256, 256],
  [512, 512, 512],
  [512, 512, 512],
];

/**
 * VGG-16, configuration D (Simonyan and Zisserman, 2014): 138,357,544 parameters for 224 × 224 images and 1000 classes.
 * Dropout is omitted so that a step depends only on the weights and the batch.
 */
export default defineTraining({
  parameters: imageParameters({ smallest: 32, learningRate: 0.001 }),
  model: (tf, { imageSize, classes, width }) => {
    const dense = () =>
      tf.layers.dense({ units: widened(4096, width), activation: 'relu', kernelInitializer: 'heUniform' });
    return tf.sequential({
      layers: [
        tf.layers.inputLayer({ inputShape: [imageSize, imageSize, 3] }),
        ...blocks.flatMap((block) => [
          ...block.map((channels) =>
            tf.layers.conv2d({
              filters: widened(channels, width),
              kernelSize: 3,
              padding: 'same',
              activation: 'relu',
              kernelInitializer: 'heUniform',
            }),
          ),
          tf.layers.maxPooling2d({ poolSize: 2 }),
        ]),
        tf.layers.flatten(),
        dense(),
        dense(),
        tf.layers.dense({ units: classes }),
      ],
    });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: ({ learningRate }) => ({ kind: 'momentum', learningRate, momentum: 0.9 }),
  data: syntheticImages,
});
