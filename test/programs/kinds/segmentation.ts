import { defineTraining, type Tensor } from 'hayate';
import { noise, samples } from '../samples.ts';

const side = 8;

/** Segments a disc with a small U-Net that uses batch normalization and a cross-entropy plus Dice loss. */
export default defineTraining({
  model: (tf) => {
    type Value = ReturnType<typeof tf.input>;
    const block = (x: Value, filters: number): Value => {
      const convolution = tf.layers.conv2d({ filters, kernelSize: 3, padding: 'same', useBias: false });
      return tf.layers.reLU().apply(tf.layers.batchNormalization().apply(convolution.apply(x))) as Value;
    };
    const half = (x: Value) => tf.layers.maxPooling2d({ poolSize: 2 }).apply(x) as Value;
    const twice = (x: Value, skipped: Value, filters: number) => {
      const larger = tf.layers.conv2dTranspose({ filters, kernelSize: 2, strides: 2, padding: 'same' }).apply(x);
      return block(tf.layers.concatenate().apply([larger as Value, skipped]) as Value, filters);
    };
    const image = tf.input({ shape: [side, side, 1] });
    const fine = block(image, 4);
    const coarse = block(half(fine), 8);
    const up = twice(twice(block(half(coarse), 16), coarse, 8), fine, 4);
    const mask = tf.layers.conv2d({ filters: 1, kernelSize: 1 }).apply(up) as Value;
    return tf.model({ inputs: image, outputs: mask });
  },
  loss: (tf, mask: Tensor, scores: Tensor) => {
    const found = tf.sigmoid(scores);
    const common = tf.mul(2, tf.sum(tf.mul(mask, found)));
    const dice = tf.div(tf.add(common, 1), tf.add(tf.add(tf.sum(mask), tf.sum(found)), 1));
    return tf.add(tf.losses.sigmoidCrossEntropy(mask, scores), tf.sub(1, dice));
  },
  optimizer: () => ({ kind: 'adam', learningRate: 0.01 }),
  data: (context) =>
    samples(context, (random) => {
      const [row, column, radius] = [side * random(), side * random(), 1.5 + 1.5 * random()];
      const y = Array.from({ length: side * side }, (_, at) =>
        Number(Math.hypot(Math.floor(at / side) - row, (at % side) - column) < radius),
      );
      return { x: noise(random, side * side).map((value, at) => 0.5 * value + (y[at] as number)), y };
    }),
});
