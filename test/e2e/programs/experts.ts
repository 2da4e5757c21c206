import { defineTraining, routedExperts } from '@hayate/worker/api.ts';

const tokens = 96;
const features = 64;

const wave = (sample: number, frequency: number) =>
  Float32Array.from({ length: tokens * features }, (_, at) => Math.sin(frequency * (sample + 1) * at * at));

/** A small mixture of experts, all of whose weights are trained. */
export default defineTraining({
  model: (tf) => {
    const projection = tf.layers.dense({ inputShape: [tokens, features], units: features });
    const kernelInitializer = tf.initializers.randomNormal({ stddev: 0.2 });
    return tf.sequential({
      layers: [projection, routedExperts({ numExperts: 4, topK: 2, units: 32, kernelInitializer })],
    });
  },
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
  data: () => ({ numSamples: 16, getItem: (sample: number) => ({ x: wave(sample, 0.37), y: wave(sample, 0.37) }) }),
});
