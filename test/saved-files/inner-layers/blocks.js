import { defineTraining } from 'hayate';

const samples = (count) => ({
  numSamples: count,
  x: Float32Array.from({ length: 6 * count }, (_, at) => 1 + Math.sin(at)),
  y: Float32Array.from({ length: count }, (_, at) => Math.cos(at)),
});

// Hayate 0.7.0 saved neither the block's frozen layer nor its moving averages, and updated those of the frozen frame.
export default defineTraining({
  model: (tf) => {
    class Block extends tf.layers.Layer {
      static className = 'Block';

      build(shape) {
        this.parts = [
          tf.layers.dense({ units: 6, kernelInitializer: 'identity' }),
          tf.layers.batchNormalization({ momentum: 0.5 }),
          tf.layers.dense({ units: 6 }),
        ];
        for (const part of this.parts) part.build(shape);
        this.parts[0].trainable = false;
        this.trainableWeights = this.parts.flatMap((part) => part.trainableWeights);
      }

      call([x], options) {
        return this.parts.reduce((y, part) => part.apply(y, options), x);
      }
    }
    const frame = tf.sequential({
      layers: [tf.layers.batchNormalization({ inputShape: [3], momentum: 0.5, trainable: false })],
    });
    return tf.sequential({
      layers: [
        tf.layers.timeDistributed({ name: 'frames', inputShape: [2, 3], layer: frame }),
        tf.layers.flatten(),
        new Block({ name: 'block' }),
        tf.layers.dense({ name: 'head', units: 1 }),
      ],
    });
  },
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'adam', learningRate: 0.01 }),
  data: () => samples(24),
  validation: { data: () => samples(4), everySteps: 3 },
});
