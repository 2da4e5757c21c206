import { defineTraining, fromConfig } from '@hayate/worker/api.ts';
import { z } from 'zod';
import { type Case, packedBatch } from './cases.ts';

/** Trains a {@link Case} on one batch of random tokens, with the optimizer of `causal-lm`. */
export default defineTraining({
  parameters: z.custom<Case>(),
  model: (tf, parameters) => {
    const { config, sequenceLength, isPacked, isMasked, loraRank, quantization } = parameters;
    const maxDocuments = isMasked ? undefined : packedBatch(parameters).maxDocuments;
    const lora = loraRank === undefined ? undefined : ({ rank: loraRank, targetModules: 'all-linear' } as const);
    return fromConfig(config).build(tf, { sequenceLength, packed: isPacked, maxDocuments, lora, quantization });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'adamw', learningRate: 1e-5, clip: { globalNorm: 1 } }),
  *data({ parameters }) {
    const { config, sequenceLength, batchSize, isPacked } = parameters;
    const filled = (value: number) => new Int32Array(batchSize * sequenceLength).fill(value);
    const ids = filled(0).map(() => Math.random() * Number(config['vocab_size'] ?? 30_522));
    const [positions, y] = [filled(0), filled(-100)];
    packedBatch(parameters).documents.forEach((lengths, sample) => {
      const used = lengths.flatMap((length) => [...Array(length).keys()]);
      const padding = Array.from({ length: sequenceLength - used.length }, (_, at) => lengths.at(-1)! + at);
      positions.set([...used, ...padding], sample * sequenceLength);
      y.set(ids.subarray(0, used.length), sample * sequenceLength);
    });
    const encoded = { input_ids: ids, attention_mask: filled(1), token_type_ids: filled(0) };
    const x = config['model_type'] === 'bert' ? encoded : isPacked ? { input_ids: ids, position_ids: positions } : ids;
    for (;;) yield { x, y };
  },
});
