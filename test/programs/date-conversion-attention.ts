import { defineTraining } from 'hayate';
import { oneHot, randomInt, samples } from './samples.ts';

const [inputs, outputs, letters] = [6, 5, 9];

/**
 * Sequence-to-sequence model with attention: two inputs, masking, a custom layer, and encoder state passed to the
 * decoder. Modeled on tfjs-examples/date-conversion-attention.
 */
export default defineTraining({
  model: (tf) => {
    class LastStep extends tf.layers.Layer {
      static className = 'LastStep';
      override computeOutputShape([batch = null, , units = null]: (number | null)[]) {
        return [batch, units];
      }
      override call(input: unknown) {
        const x = [input].flat()[0] as ReturnType<typeof tf.zeros>;
        return tf.squeeze(tf.gather(x, [(x.shape[1] ?? 0) - 1], 1), [1]);
      }
    }
    const recurrent = () => tf.layers.lstm({ units: 16, returnSequences: true });
    const embedding = () => tf.layers.embedding({ inputDim: letters, outputDim: 16, maskZero: true });
    const question = tf.input({ shape: [inputs], name: 'question' });
    const soFar = tf.input({ shape: [outputs], name: 'soFar' });
    const encoded = recurrent().apply(embedding().apply(question));
    const last = new LastStep().apply(encoded);
    const decoded = recurrent().apply(embedding().apply(soFar), { initialState: [last, last] });
    const attention = tf.layers
      .activation({ activation: 'softmax' })
      .apply(tf.layers.dot({ axes: [2, 2] }).apply([decoded, encoded] as never));
    const context = tf.layers.dot({ axes: [2, 1] }).apply([attention, encoded] as never);
    const both = tf.layers.concatenate().apply([context, decoded] as never);
    const each = (units: number, activation: 'tanh' | 'softmax') =>
      tf.layers.timeDistributed({ layer: tf.layers.dense({ units, activation }) });
    const answer = each(letters, 'softmax').apply(each(16, 'tanh').apply(both));
    return tf.model({ inputs: [question, soFar], outputs: answer as typeof question });
  },
  loss: 'softmaxCrossEntropy',
  optimizer: () => ({ kind: 'adam', learningRate: 0.02 }),
  data: (context) =>
    samples(context, (random) => {
      const question = Array.from({ length: inputs }, () => 1 + randomInt(random, letters - 1));
      const answer = question.slice(0, outputs);
      return { x: { question, soFar: [0, ...answer.slice(1)] }, y: oneHot(answer, letters) };
    }),
});
