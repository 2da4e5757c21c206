import { z } from 'zod';

/** Services that all workers share. If a shared service is down, no node is at fault, and a restart does not help. */
export const sharedServices = ['DNS', 'Storage', 'Registry', 'DataSource'] as const;
/** What a job may wait for without a timeout: capacity, a shared service, credentials, other jobs or the user. */
export const unboundedWaits = [
  'Node',
  'Volume',
  'Quota',
  'Queue',
  ...sharedServices,
  'Credentials',
  'APIServer',
  'Job',
  'User',
] as const;
/** What a job may wait for only until a timeout. */
export const boundedWaits = ['Pod', 'Workers', 'NextAttempt'] as const;

export const waiting = z
  .object({
    for: z.enum([...unboundedWaits, ...boundedWaits]),
    since: z.iso.datetime(),
    message: z.string().max(2048).describe('What Kubernetes, Kueue or a worker has reported.'),
  })
  .describe('What the job waits for. Set whenever an unfinished job does not train, or has an invalid spec.');

export const isSharedService = (subject: string | undefined) => sharedServices.some((each) => each === subject);

/** The failure reason that a worker reports if a remote data source, such as the Hugging Face Hub, is down. */
export const serviceUnavailable = 'ServiceUnavailable';

/** The failure reason that a worker reports if S3 refuses its credentials. Only a new pod reads a corrected Secret. */
export const credentialsRefused = 'CredentialsRefused';
