import { z } from 'zod';
import { withRules } from './cel-rule.ts';

/** Mount path of the checkpoint volume in the worker container. */
export const volumePath = '/volume';

export const volumeName = 'worker-volume';

export const defaultStorageTimeoutSeconds = 120;

export const sharedStorageAdvice =
  'set checkpoint.directory to an s3:// URL, or to an absolute path on a ReadWriteMany volume of workers.template';

export const isS3Url = (location: string): boolean => location.startsWith('s3://');

/**
 * These patterns must work in both RE2 and JavaScript, and have no backslash, which a CEL string would read as an
 * escape. `urlPattern` also matches the typo `s3:/bucket`.
 */
const urlPattern = /^ *[A-Za-z][A-Za-z0-9+.-]*:[/]/;
const s3Pattern = /^s3:[/]{2}[a-z0-9][a-z0-9.-]+[a-z0-9]([/]|$)/;

/** Whether `location` is neither a path nor a valid `s3://BUCKET/PREFIX`. */
export function isUnsupportedUrl(location: string): boolean {
  return urlPattern.test(location) && (!s3Pattern.test(location) || `${location}/`.includes('/../'));
}

const fields = z.object({
  everySteps: z
    .int32()
    .min(1)
    .default(100)
    .describe(
      'Steps between checkpoints. A restart from a checkpoint repeats up to this many steps, and more if the next checkpoint was still being written or had been postponed.',
    ),
  everySeconds: z
    .int32()
    .min(1)
    .default(1800)
    .describe(
      'Seconds between checkpoints. The job saves once everySteps or everySeconds has passed, whichever comes first. To save by steps alone, set a large everySeconds.',
    ),
  timeoutSeconds: z
    .int32()
    .min(1)
    .max(86_400)
    .optional()
    .describe(
      `Time for which a storage operation may make no progress before the attempt fails. S3 requests are retried meanwhile. If unset, a volume gets ${defaultStorageTimeoutSeconds} s, and the job waits for the end of an outage of S3.`,
    ),
  keep: z.int32().min(1).max(1000).default(2).describe('Number of checkpoints to keep; older ones are deleted.'),
  directory: z
    .string()
    .min(1)
    .max(4096)
    .default('checkpoints')
    .describe(
      `Directory for checkpoints and the trained model: a path or s3://BUCKET/PREFIX. Jobs can share it, because each job writes to its own subdirectory. A relative path is resolved against ${volumePath} in the container of rank 0, or, on a local cluster, against a directory shared by all jobs.`,
    ),
  volumeClaimName: z
    .string()
    .max(253)
    .regex(/^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$/)
    .optional()
    .describe(
      `Name of a PersistentVolumeClaim in the job's namespace that stores checkpoints and the trained model. Only the pod of rank 0 mounts it at ${volumePath}. To read data from the claim, also mount it at another path in workers.template. If unset, directory must be in S3 or on a volume of workers.template, or else the job fails before it trains. Ignored on a local cluster, where checkpoints are always persistent.`,
    ),
  resumeFrom: z
    .string()
    .max(4096)
    .regex(/^([a-z0-9][a-z0-9.-]*|s3:[/]{2}[a-z0-9.-]+[/].+)$/)
    .optional()
    .describe(
      'An earlier TrainingJob to resume from: its name, its UID, or the s3:// URL of its model or job directory. Its latest checkpoint is used until this job has saved one. A name or UID refers to the same namespace and directory, and a name to the job that saved last. The earlier job may have been deleted. This job fails if there is no compatible checkpoint.',
    ),
  acceptChangedProgram: z
    .boolean()
    .optional()
    .describe(
      'Resume from a checkpoint even if training.program.module or one of its imports has changed since it was saved. Otherwise the job fails and lists the changed files.',
    ),
});

export const checkpoint = withRules(
  fields,
  {
    rule: `!has(self.volumeClaimName) || !self.directory.startsWith('/') || (self.directory + '/').startsWith('${volumePath}/')`,
    message: `with volumeClaimName, an absolute path in directory must begin with ${volumePath}/, where the claim is mounted`,
    fieldPath: '.directory',
    holds: ({ volumeClaimName, directory }) =>
      volumeClaimName === undefined || !directory.startsWith('/') || `${directory}/`.startsWith(`${volumePath}/`),
  },
  {
    rule: `!self.directory.matches('${urlPattern.source}') || (self.directory.matches('${s3Pattern.source}') && !(self.directory + '/').contains('/../'))`,
    message: 'directory must be a path or s3://BUCKET/PREFIX; other URL schemes are not supported',
    fieldPath: '.directory',
    holds: ({ directory }) => !isUnsupportedUrl(directory),
  },
).describe('Checkpoint settings. A checkpoint holds the weights, optimizer state, step and data position.');
