import { defineTraining } from 'hayate';
import mnist from './mnist.ts';

/** A trained model of which only the last layers go on learning, as mnist-transfer-cnn; it loads the model, here it is made. */
export default defineTraining({
  ...mnist,
  model: async (tf, parameters) => {
    const trained = await mnist.model(tf, parameters);
    for (const layer of trained.layers.slice(0, -2)) layer.trainable = false;
    return trained;
  },
});
