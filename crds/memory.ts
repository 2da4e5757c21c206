import { z } from 'zod';

/** `spec.memory` of a TrainingJob. */
export const memory = z
  .object({
    budget: z
      .string()
      .max(32)
      .regex(
        /^([1-9][0-9]*(\.[0-9]+)?|0\.[0-9]*[1-9][0-9]*)([kMGT]|[KMGT]i)$/,
        'must be a positive quantity such as 24Gi',
      )
      .optional()
      .describe(
        'Limit for the peak device memory of each rank, as a quantity such as 24Gi. Hayate uses the fastest combination of activation recomputation, a chunked loss, micro-batches and a sharded optimizer that fits. Defaults to 90 % of the GPU, and to no limit on a CPU.',
      ),
    recycling: z
      .boolean()
      .default(true)
      .describe(
        'Free each buffer after its last use so that its memory is reused within the step. If false, all buffers stay live until the end of the step, which is useful as a baseline.',
      ),
    shardOptimizer: z
      .boolean()
      .optional()
      .describe(
        'Shard the optimizer state over all ranks (ZeRO-1). Needs the XLA engine. If unset, it is sharded if the memory budget requires it.',
      ),
  })
  .describe('Device memory planning.');
