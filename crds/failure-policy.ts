import { z } from 'zod';

const backoff = z
  .object({
    initialSeconds: z.number().min(0).max(86_400).default(5).describe('Delay before the first restart.'),
    factor: z.number().min(1).max(10).default(2).describe('Multiplier applied to the delay after each restart.'),
    maxSeconds: z.number().min(0).max(86_400).default(300).describe('Maximum delay.'),
    resetAfterSeconds: z
      .number()
      .min(1)
      .max(604_800)
      .default(1800)
      .describe('The delay resets to initialSeconds after an attempt has run this long.'),
  })
  .describe('Exponential backoff between restarts.');

/** `spec.failurePolicy` of a TrainingJob. */
export const failurePolicy = z
  .object({
    maxRestarts: z
      .int32()
      .min(0)
      .max(1000)
      .default(10)
      .describe(
        'Maximum number of restarts after failures over the lifetime of the job. The next failure marks the job as Failed.',
      ),
    backoff: backoff.default({ initialSeconds: 5, factor: 2, maxSeconds: 300, resetAfterSeconds: 1800 }),
    forceDeleteAfterSeconds: z
      .int32()
      .min(0)
      .max(86_400)
      .default(120)
      .describe(
        'A pod that is still Terminating this long after its grace period, for example on a lost node, is force-deleted so that the job can restart.',
      ),
  })
  .describe('How worker failures are handled. All workers are restarted together.')
  .default({
    maxRestarts: 10,
    backoff: { initialSeconds: 5, factor: 2, maxSeconds: 300, resetAfterSeconds: 1800 },
    forceDeleteAfterSeconds: 120,
  });
