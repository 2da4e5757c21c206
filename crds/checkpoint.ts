import { z } from 'zod';
import type { CelRule } from './cel-rule.ts';

/** Where the volume for checkpoints is mounted in a worker's container. */
export const volumePath = '/volume';

const onTheClaim = {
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
        `Directory for checkpoints and trained weights. Jobs may share a directory, since each has a folder of its own in it. A relative path counts from ${volumePath} in the container of rank 0; on one machine, from a directory that all jobs share.`,
      ),
    volumeClaimName: z
      .string()
      .max(253)
      .regex(/^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$/)
      .optional()
      .describe(
        `PersistentVolumeClaim in the job's namespace that keeps checkpoints and trained weights when the pods are gone. Only the pod of rank 0 mounts it, at ${volumePath}. Omitted = they are lost with that pod, unless workers.template mounts a volume for directory. Has no effect on one machine, where they are always kept.`,
      ),
    ttlSecondsAfterDeleted: z
      .int32()
      .min(0)
      .optional()
      .describe(
        'Delete the checkpoints this long after the job was deleted. Other jobs of the same namespace and directory do this when they start: the time begins when the first of them notices that the job is gone, and the next one to start after the time is over deletes the checkpoints. Omitted = checkpoints stay.',
      ),
    resumeFrom: z
      .string()
      .min(1)
      .max(253)
      .optional()
      .describe(
        'Name of an earlier TrainingJob whose newest checkpoint this job starts from, until it has checkpoints of its own. The earlier job must have the same namespace and directory, and may have been deleted. This job fails if no checkpoint fits.',
      ),
    acceptChangedProgram: z
      .boolean()
      .optional()
      .describe(
        'Resume from a checkpoint even if training.program.module, or a file that it imports, has changed since. Otherwise the job fails and names the changed files.',
      ),
  })
  .refine(
    ({ volumeClaimName, directory }) =>
      volumeClaimName === undefined || !directory.startsWith('/') || `${directory}/`.startsWith(`${volumePath}/`),
    { message: onTheClaim.message, path: ['directory'] },
  )
  .meta({ 'x-kubernetes-validations': [onTheClaim] })
  .describe('Checkpoints: weights, optimizer state, step and data position.');
