import { z } from 'zod';
import type { CelRule } from './cel-rule.ts';

/** Mount path of the checkpoint volume in the worker container. */
export const volumePath = '/volume';

const directoryOnClaim = {
  rule: `!has(self.volumeClaimName) || !self.directory.startsWith('/') || (self.directory + '/').startsWith('${volumePath}/')`,
  message: `with volumeClaimName, directory must be relative or begin with ${volumePath}/, where the claim is mounted`,
  fieldPath: '.directory',
} satisfies CelRule;

/** `spec.checkpoint` of a TrainingJob. */
export const checkpoint = z
  .object({
    everySteps: z
      .int32()
      .min(1)
      .default(100)
      .describe('Steps between checkpoints. A restart repeats at most this many steps.'),
    keep: z.int32().min(1).max(1000).default(2).describe('Number of checkpoints to keep; older ones are deleted.'),
    directory: z
      .string()
      .min(1)
      .max(4096)
      .default('checkpoints')
      .describe(
        `Directory for checkpoints and the trained model. Jobs can share it, because each job writes to its own subdirectory. A relative path is resolved against ${volumePath} in the container of rank 0, or, on a local cluster, against a directory shared by all jobs.`,
      ),
    volumeClaimName: z
      .string()
      .max(253)
      .regex(/^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$/)
      .optional()
      .describe(
        `Name of a PersistentVolumeClaim in the job's namespace that stores checkpoints and the trained model. Only the pod of rank 0 mounts it, at ${volumePath}. If unset, checkpoints are lost with that pod, unless workers.template mounts a volume for directory. Ignored on a local cluster, where checkpoints are always persistent.`,
      ),
    ttlSecondsAfterDeleted: z
      .int32()
      .min(0)
      .optional()
      .describe(
        'Time to keep checkpoints after the job is deleted. Other jobs with the same namespace and directory do the cleanup when they start: the TTL begins when one of them notices the deletion, and the first job to start after it expires deletes the checkpoints. If unset, checkpoints are kept indefinitely.',
      ),
    resumeFrom: z
      .string()
      .min(1)
      .max(253)
      .optional()
      .describe(
        'Name of an earlier TrainingJob to resume from. Its latest checkpoint is used until this job has saved one. The earlier job must have the same namespace and directory, and may have been deleted. This job fails if there is no compatible checkpoint.',
      ),
    acceptChangedProgram: z
      .boolean()
      .optional()
      .describe(
        'Resume from a checkpoint even if training.program.module or one of its imports has changed since it was saved. Otherwise the job fails and lists the changed files.',
      ),
  })
  .refine(
    ({ volumeClaimName, directory }) =>
      volumeClaimName === undefined || !directory.startsWith('/') || `${directory}/`.startsWith(`${volumePath}/`),
    { message: directoryOnClaim.message, path: ['directory'] },
  )
  .meta({ 'x-kubernetes-validations': [directoryOnClaim] })
  .describe('Checkpoint settings. A checkpoint holds the weights, optimizer state, step and data position.');
