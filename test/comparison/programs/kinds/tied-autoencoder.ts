import { applyLayers, defineTraining, type Tensor } from 'hayate';
import { image, randomInt, samples } from '../samples.ts';

const pixels = 64;

/** An autoencoder with tied weights: the decoder uses the transposed encoder kernel. */
export default defineTraining({
  model: (tf) => {
    const encoder = tf.layers.dense({ units: 12, activation: 'tanh' });
    class Decoder extends tf.layers.Layer {
      static className = 'Decoder';
      #bias: { read(): Tensor } | undefined;
      override build() {
        this.#bias = this.addWeight('bias', [pixels], 'float32', tf.initializers.zeros());
        this.built = true;
      }
      override call(inputs: unknown) {
        const [kernel] = encoder.weights as unknown as [{ read(): Tensor }];
        const product = tf.matMul([inputs].flat()[0] as Tensor, kernel.read(), false, true);
        return tf.sigmoid(tf.add(product, this.#bias?.read() as Tensor));
      }
      override computeOutputShape([batch = null]: (number | null)[]) {
        return [batch, pixels];
      }
    }
    const original = tf.input({ shape: [pixels] });
    return tf.model({
      inputs: original,
      outputs: applyLayers(original, encoder, new Decoder({})),
    });
  },
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'adam', learningRate: 0.02, clip: { globalNorm: 0.1 } }),
  data: (context) =>
    samples(context, (random) => {
      const x = image(random, randomInt(random, 5), pixels);
      return { x, y: x };
    }),
});
