import { defineTraining } from 'hayate';
import { image, randomInt, samples } from '../samples.ts';

/** MobileNetV2-style inverted residual blocks, with learning rate decay and gradient clipping. */
export default defineTraining({
  model: (tf) => {
    type Value = ReturnType<typeof tf.input>;
    const normal = (x: unknown) => tf.layers.batchNormalization({ momentum: 0.9 }).apply(x as Value) as Value;
    const relu6 = (x: Value) => tf.layers.reLU({ maxValue: 6 }).apply(x) as Value;
    const plain = { padding: 'same', useBias: false } as const;
    const convolution = (x: Value, filters: number, kernelSize: number, strides = 1) =>
      normal(tf.layers.conv2d({ ...plain, filters, kernelSize, strides }).apply(x));
    const residual = (x: Value, filters: number, strides: number) => {
      const wide = relu6(convolution(x, 3 * (x.shape[3] as number), 1));
      const deep = relu6(normal(tf.layers.depthwiseConv2d({ ...plain, kernelSize: 3, strides }).apply(wide)));
      const narrow = convolution(deep, filters, 1);
      return strides === 1 && x.shape[3] === filters ? (tf.layers.add().apply([x, narrow]) as Value) : narrow;
    };
    const input = tf.input({ shape: [10, 10, 3] });
    const deep = residual(residual(relu6(convolution(input, 6, 3, 2)), 6, 1), 8, 2);
    const last = tf.layers.separableConv2d({ filters: 12, kernelSize: 3, padding: 'same' }).apply(deep) as Value;
    const pooled = tf.layers.globalAveragePooling2d({}).apply(relu6(last));
    return tf.model({ inputs: input, outputs: tf.layers.dense({ units: 10 }).apply(pooled) as Value });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({
    kind: 'momentum',
    momentum: 0.9,
    nesterov: true,
    learningRate: (step) => 0.05 * 0.98 ** step,
    clip: { value: 0.1 },
    weightDecay: 0.00004,
  }),
  data: (context) =>
    samples(context, (random) => {
      const label = randomInt(random, 10);
      return { x: image(random, label, 300), y: label };
    }),
});
