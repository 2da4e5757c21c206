import { setTimeout as sleep } from 'node:timers/promises';
import { syntheticTokens } from '@hayate/worker/builtin/tokens.ts';
import { defineTraining, fromConfig } from 'hayate';
import { z } from 'zod';

const sizes = { sequenceLength: 8, vocabularySize: 32 };

const parameters = z.object({
  /** Delay before each batch, until `hurryAtMs` since the epoch. */
  batchMs: z.number().default(0),
  hurryAtMs: z.number().default(0),
});

async function batchOf(seed: number, firstSample: number, count: number) {
  const dataset = syntheticTokens(sizes, seed);
  const batch = { x: new Int32Array(count * sizes.sequenceLength), y: new Int32Array(count * sizes.sequenceLength) };
  for (let row = 0; row < count; row++) {
    const { x, y } = (await dataset.getItem(firstSample + row, () => 0)) as typeof batch;
    batch.x.set(x, row * sizes.sequenceLength);
    batch.y.set(y, row * sizes.sequenceLength);
  }
  return batch;
}

/** The soak test's tiny mixture of experts. It waits instead of computing, so that many jobs can share a machine. */
export default defineTraining<z.output<typeof parameters>>({
  parameters,
  model: (tf) =>
    fromConfig({
      model_type: 'qwen3_moe',
      num_hidden_layers: 1,
      num_attention_heads: 2,
      num_key_value_heads: 1,
      head_dim: 8,
      hidden_size: 16,
      intermediate_size: 16,
      moe_intermediate_size: 8,
      num_local_experts: 4,
      num_experts_per_tok: 2,
      vocab_size: sizes.vocabularySize,
      max_position_embeddings: sizes.sequenceLength,
    }).build(tf, { sequenceLength: sizes.sequenceLength }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'adamw', learningRate: 1e-3 }),
  async *data({ parameters: { batchMs, hurryAtMs }, rank, batchSize, globalBatchSize, seed, startSample }) {
    for (let first = startSample + rank * batchSize; ; first += globalBatchSize) {
      if (Date.now() < hurryAtMs) await sleep(batchMs);
      yield await batchOf(seed, first, batchSize);
    }
  },
});
