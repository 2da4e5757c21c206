import { z } from 'zod';
import type { CelRule } from './cel-rule.ts';

export const scheduling = z
  .object({
    queueName: z
      .string()
      .max(63)
      .regex(/^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$/)
      .optional()
      .describe(
        "Kueue LocalQueue in the job's namespace. The job waits until the queue exists and admits all workers.",
      ),
  })
  .optional()
  .describe('Queueing. Local runs ignore it.');

export const schedulingWhileSuspended: CelRule = {
  rule: 'self.suspend || oldSelf.suspend || (has(self.scheduling) ? has(oldSelf.scheduling) && self.scheduling == oldSelf.scheduling : !has(oldSelf.scheduling))',
  message: 'scheduling can change only while suspend is true',
  fieldPath: '.scheduling',
};

export const schedulingStatus = z
  .object({
    waitingFor: z.enum(['Nodes', 'Quota']).optional(),
    yields: z.int32().optional(),
    returnedAdmissions: z.int32().optional(),
  })
  .describe(
    'waitingFor: what the job lacks to place all workers. yields: how often it has released its pods for other jobs since it last ran. returnedAdmissions: how often it could not start within an admission of Kueue since it last ran.',
  );
