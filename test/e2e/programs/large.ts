import { defineTraining } from 'hayate';

const samples = 4096;

/** Has small inputs and few weights, but its activations exceed the wasm engine's 4 GiB address space. */
export default defineTraining({
  model: (tf) =>
    tf.sequential({
      layers: [tf.layers.dense({ inputShape: [1], units: 1 << 17, activation: 'tanh' }), tf.layers.dense({ units: 1 })],
    }),
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  *data() {
    while (true) yield { x: new Float32Array(samples), y: new Float32Array(samples) };
  },
});
