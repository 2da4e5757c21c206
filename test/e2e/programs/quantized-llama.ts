import { defineTraining, fromPretrained } from 'hayate';
import { fixture } from '../../../worker/models/hugging-face/testing/fine-tune.ts';

const length = 8;
const { build } = await fromPretrained(fixture('llama3'));

/**
 * The job of ../quantization/reference.py. Most shards are smaller than a block, three pods do not divide them, and
 * most rows of its embedding get no gradient.
 */
export default defineTraining({
  model: (tf) => build(tf, { sequenceLength: length }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({
    kind: 'adamw',
    learningRate: 0.002,
    epsilon: 1e-5,
    weightDecay: 0.1,
    clip: { globalNorm: 0.1 },
    gradientAccumulationSteps: 2,
  }),
  *data({ rank, batchSize, globalBatchSize, startStep }) {
    for (let step = startStep; ; step++) {
      const first = (step * globalBatchSize + rank * batchSize) * length;
      const tokensFrom = (offset: number) =>
        Int32Array.from({ length: batchSize * length }, (_, at) => 1 + ((first + at + offset) ** 2 % 23));
      yield { x: tokensFrom(0), y: tokensFrom(1) };
    }
  },
});
