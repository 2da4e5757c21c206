import { defineTraining } from 'hayate';

/** @param order the names of the two tables, in the order in which the model lists them */
export const recommender = (order) =>
  defineTraining({
    model(tf) {
      const ids = tf.input({ shape: [1], dtype: 'int32' });
      const rows = order.map((name) => tf.layers.embedding({ name, inputDim: 4, outputDim: 2 }).apply(ids));
      const product = tf.layers.flatten().apply(tf.layers.multiply().apply(rows));
      return tf.model({ inputs: ids, outputs: tf.layers.dense({ units: 1 }).apply(product) });
    },
    loss: 'mse',
    optimizer: () => ({ kind: 'adam', learningRate: 0.1 }),
    data: () => ({ numSamples: 4, x: Int32Array.of(0, 1, 2, 3), y: Float32Array.of(1, 0, 0, 1) }),
  });

export default recommender(['userEmbedding', 'itemEmbedding']);
