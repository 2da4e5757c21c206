import { z } from 'zod';

/** Services that all workers share. Their outage says nothing about a node, and a restart does not help. */
export const sharedServices = ['DNS', 'Storage', 'Registry', 'DataSource'] as const;
/** Waits without a timeout: for capacity, a shared service, other jobs or the user. */
export const unboundedWaits = [
  'Node',
  'Volume',
  'Quota',
  'Queue',
  ...sharedServices,
  'APIServer',
  'Job',
  'User',
] as const;
/** Waits that have a timeout. */
export const boundedWaits = ['Pod', 'Workers', 'NextAttempt'] as const;

/** `status.waiting` of a TrainingJob. */
export const waiting = z
  .object({
    for: z.enum([...unboundedWaits, ...boundedWaits]),
    since: z.iso.datetime(),
    message: z.string().max(2048).describe('What Kubernetes, Kueue or a worker has reported.'),
  })
  .describe('What the job waits for. Set whenever the job neither trains nor has finished.');

export const isSharedService = (subject: string | undefined) => sharedServices.some((each) => each === subject);

/** The reason of a worker that has exited because a remote data source, such as the Hub, did not respond. */
export const serviceUnavailable = 'ServiceUnavailable';
