import { z } from 'zod';

const message = z.string().max(1024);

const resize = z.object({ time: z.iso.datetime(), from: z.int32(), to: z.int32(), message });
export type Resize = z.output<typeof resize>;

/** Describes a resize. If `from` equals `to`, the job tried to grow but did not get the additional workers. */
export function describeResize({ from, to, message: cause }: Omit<Resize, 'time'>): string {
  const workers = to === 1 ? '1 worker' : `${to} workers`;
  return from === to ? `staying at ${workers}: ${cause}` : `resizing from ${from} to ${workers}: ${cause}`;
}

const excludedSize = z.object({ replicas: z.int32(), andFewer: z.boolean(), message });
export type ExcludedSize = z.output<typeof excludedSize>;

/** The maximum length of the lists `status.elastic.resizes` and `status.elastic.excluded`. */
export const maxElasticEntries = 10;

export const elasticStatus = z
  .object({
    replicas: z.int32().describe('The number of workers that the job runs with now.'),
    resizes: z
      .array(resize)
      .max(maxElasticEntries)
      .describe('The latest changes of the size, newest first. If the job could not grow, from and to are equal.'),
    excluded: z
      .array(excludedSize)
      .max(maxElasticEntries)
      .optional()
      .describe('Sizes at which the job cannot run. They are not tried again until the job is suspended.'),
    nodeCapacity: z
      .int32()
      .optional()
      .describe(
        'How many workers the nodes had room for, if the job has no standby pods. It tries to grow if that rises.',
      ),
    standbyReleaseTime: z.iso
      .datetime()
      .optional()
      .describe('When the job deleted its standby pods, because too few of them got a node for a larger size.'),
  })
  .describe('Set once a job with workers.minReplicas has changed its size.');
export type ElasticStatus = z.output<typeof elasticStatus>;

/** If this variable is set, a worker idles instead of training. See operator/trainingjob/elastic/standby.ts. */
export const standbyVariable = 'HAYATE_STANDBY';
