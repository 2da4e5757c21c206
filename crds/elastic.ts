import { z } from 'zod';

const message = z.string().max(1024);

const resize = z.object({ time: z.iso.datetime(), from: z.int32(), to: z.int32(), message });
export type Resize = z.output<typeof resize>;

const excludedSize = z.object({ replicas: z.int32(), andFewer: z.boolean(), message });
export type ExcludedSize = z.output<typeof excludedSize>;

/** The length of `resizes` and of `excluded`. */
export const maxElasticEntries = 10;

/** `status.elastic` of a TrainingJob. */
export const elasticStatus = z
  .object({
    replicas: z.int32().describe('The number of workers that the job runs with now.'),
    resizes: z.array(resize).max(maxElasticEntries).describe('The latest changes of the size, newest first.'),
    excluded: z
      .array(excludedSize)
      .max(maxElasticEntries)
      .optional()
      .describe('Sizes at which the job cannot run. They are not tried again until the job is suspended.'),
    nodeCapacity: z
      .int32()
      .optional()
      .describe(
        'How many workers the nodes had room for when a queued job shrank. The job tries to grow if that rises.',
      ),
  })
  .describe('Set once a job with workers.minReplicas has changed its size.');
export type ElasticStatus = z.output<typeof elasticStatus>;

/** Makes the worker's image idle instead of training. See operator/trainingjob/elastic/standby.ts. */
export const standbyVariable = 'HAYATE_STANDBY';
