import { imageParameters, syntheticImages, widened } from '@hayate/worker/builtin/synthetic.ts';
import type { Tf } from '@hayate/worker/engine/tf.ts';
import { defineTraining } from '@hayate/worker/program/define.ts';

type Node = ReturnType<Tf['input']>;

/** Table 2 of the paper. Only the first block of a stage has its stride. */
const stages = [
  { expansion: 1, channels: 16, blocks: 1, stride: 1 },
  { expansion: 6, channels: 24, blocks: 2, stride: 2 },
  { expansion: 6, channels: 32, blocks: 3, stride: 2 },
  { expansion: 6, channels: 64, blocks: 4, stride: 2 },
  { expansion: 6, channels: 96, blocks: 3, stride: 1 },
  { expansion: 6, channels: 160, blocks: 3, stride: 2 },
  { expansion: 6, channels: 320, blocks: 1, stride: 1 },
];

/** MobileNetV2 (Sandler et al., 2018) without dropout: 3,504,872 trainable parameters for 1000 classes. */
export default defineTraining({
  parameters: imageParameters({ smallest: 32, learningRate: 0.01 }),
  model: (tf, { imageSize, classes, width }) => {
    const shared = { padding: 'same', useBias: false } as const;
    const norm = (x: Node) => tf.layers.batchNormalization({ momentum: 0.9, epsilon: 1e-5 }).apply(x) as Node;
    const relu6 = (x: Node) => tf.layers.activation({ activation: 'relu6' }).apply(x) as Node;
    const convolution = (x: Node, filters: number, kernelSize = 1, strides = 1) =>
      norm(tf.layers.conv2d({ filters, kernelSize, strides, ...shared }).apply(x) as Node);
    const depthwise = (x: Node, strides: number) =>
      norm(tf.layers.depthwiseConv2d({ kernelSize: 3, strides, ...shared }).apply(x) as Node);

    const inputs = tf.input({ shape: [imageSize, imageSize, 3] });
    let x = relu6(convolution(inputs, widened(32, width), 3, 2));
    for (const { expansion, channels, blocks, stride } of stages) {
      for (let block = 0; block < blocks; block++) {
        const expanded = expansion === 1 ? x : relu6(convolution(x, expansion * (x.shape[3] as number)));
        const projected = convolution(relu6(depthwise(expanded, block === 0 ? stride : 1)), widened(channels, width));
        x = block === 0 ? projected : (tf.layers.add().apply([x, projected]) as Node);
      }
    }
    const pooled = tf.layers.globalAveragePooling2d({}).apply(relu6(convolution(x, widened(1280, width))));
    return tf.model({ inputs, outputs: tf.layers.dense({ units: classes }).apply(pooled) as Node });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: ({ learningRate }) => ({ kind: 'momentum', learningRate, momentum: 0.9 }),
  data: syntheticImages,
});
