import { defineTraining, fromConfig } from 'hayate';

const config = { hidden_size: 6, intermediate_size: 10, num_hidden_layers: 1, num_attention_heads: 1, vocab_size: 8 };
const llama = fromConfig({ model_type: 'llama', ...config });

// The frozen weights are random, so the checkpoint has to store them.
export default defineTraining({
  model: (tf) => llama.build(tf, { sequenceLength: 4, lora: { rank: 1 }, quantization: 'fp8' }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
  data: () => ({ numSamples: 1, x: Int32Array.of(1, 2, 3, 4), y: Int32Array.of(2, 3, 4, 5) }),
});
