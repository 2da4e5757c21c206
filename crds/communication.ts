import { z } from 'zod';

export const transport = z
  .enum(['Auto', 'TCP', 'GRPC'])
  .default('Auto')
  .describe(
    'What carries gradients between workers on CPUs. TCP is several times as fast as GRPC, which is for networks that allow nothing else. Auto: TCP if the worker can use it. GPUs exchange gradients by NCCL, and accept only Auto.',
  );

/** `communication` of a TrainingJob. */
export const communication = z
  .object({
    order: z
      .enum(['Priority', 'FIFO'])
      .default('Priority')
      .describe(
        'Priority: the gradients that the next forward pass needs first are sent first. FIFO: gradients are sent in the order in which they are ready.',
      ),
    algorithm: z
      .enum(['Auto', 'OneShot', 'TwoShot'])
      .default('Auto')
      .describe(
        'How gradients are summed. OneShot: each worker receives all gradients and adds them (all-gather). TwoShot: each worker adds one part, then all exchange the sums (reduce-scatter and all-gather). Auto: the faster way for each size.',
      ),
    transport,
    port: z
      .int32()
      .min(1024)
      .max(65_000)
      .default(29_600)
      .describe(
        'Port for control messages (gRPC). Workers on CPUs exchange gradients on the ports after it, one for each process of a worker. GPUs exchange gradients by NCCL, on ports that it chooses.',
      ),
    timeoutSeconds: z
      .int32()
      .min(1)
      .max(86_400)
      .default(120)
      .describe(
        'If a worker waits this long for gradients of another, the attempt ends, and the missing rank is named.',
      ),
  })
  .describe('How workers exchange gradients.')
  .default({ order: 'Priority', algorithm: 'Auto', transport: 'Auto', port: 29_600, timeoutSeconds: 120 });
