import { z } from 'zod';

export const transport = z
  .enum(['Auto', 'TCP', 'GRPC'])
  .default('Auto')
  .describe(
    'Transport for the all-reduce between CPU workers. Both authenticate their peers. TCP is several times faster, and GRPC also encrypts gradients. Auto uses TCP if the worker supports it. GPU workers use NCCL and accept only Auto.',
  );

const algorithm = z
  .enum(['Auto', 'OneShot', 'TwoShot'])
  .default('Auto')
  .describe(
    'Algorithm for the all-reduce between CPU workers. OneShot: every rank gathers all gradients and reduces them locally. TwoShot: reduce-scatter followed by all-gather. Auto: selects the faster algorithm for each bucket size. GPU workers leave the choice to NCCL, and warn about other values.',
  );

export const quantization = z
  .enum(['Int8', 'Int4'])
  .optional()
  .describe(
    'Sends gradients and weight updates between pods as 8-bit or 4-bit integers, in blocks of 64 with one scale. Off by default, since it changes the result. It replaces gradientPrecision, and needs the xla engine and memory.sharding Auto, Optimizer or Hybrid. It has no effect with one pod, and may change when a job resumes.',
  );

export const quantizationBits = { Int8: 8, Int4: 4 } as const;

export const allReduceOrder = z.enum(['Priority', 'FIFO']);

export const communication = z
  .object({
    order: allReduceOrder
      .optional()
      .describe(
        'Order in which gradients are all-reduced. Priority: in the order that the next forward pass needs them. FIFO: in the order that they become ready. If unset, the job times both orders in its first steps, and switches from Priority to FIFO if that is 5 % faster. With training.deterministic on GPUs, it uses Priority. The order has no effect on a job that is sharded, clips gradients by their global norm or sets training.maxSkippedSteps.',
      ),
    algorithm,
    gradientPrecision: z
      .enum(['Float32', 'BFloat16'])
      .optional()
      .describe(
        'Element type of the gradients that ranks exchange. BFloat16 halves their bytes and rounds their sums. With sharding it applies only between pods: sums within a pod and over micro-batches stay in float32. Engines other than xla log a warning and use Float32, the default.',
      ),
    quantization,
    bandwidth: z
      .string()
      .max(32)
      .regex(/^([1-9][0-9]*(\.[0-9]+)?|0\.0*[1-9][0-9]*) ?[kMGT]bit\/s$/, 'must be a rate such as 100Gbit/s')
      .optional()
      .describe(
        "Bandwidth of all of a node's network links in each direction, such as 100Gbit/s. memory.sharding: Auto chooses the fastest plan for it, and assumes 25Gbit/s by default. It limits nothing. status.progress.network.advice says if the bandwidth that GPUs measure is so different that another plan may be faster.",
      ),
    transport,
    requireRdma: z
      .boolean()
      .optional()
      .describe(
        'If true, a GPU job of several nodes fails at startup if NCCL falls back to TCP sockets. By default it trains, and gets the condition NetworkDegraded if its pods have an RDMA device. Has no effect on CPUs.',
      ),
    port: z
      .int32()
      .min(1024)
      .max(65_000)
      .default(29_600)
      .describe(
        'Port for control messages (gRPC). CPU workers use the following ports for the all-reduce, one per process. GPU workers use NCCL, which chooses its own ports. With hostNetwork, metrics use port + processesPerWorker + 1 instead of 9464, and jobs on one node need ports that do not overlap.',
      ),
    heartbeatTimeoutSeconds: z
      .int32()
      .min(1)
      .max(86_400)
      .default(30)
      .describe(
        'A rank that is silent for this long is considered lost, and the attempt fails. A closed connection fails the attempt immediately. Keep this below timeoutSeconds.',
      ),
    timeoutSeconds: z
      .int32()
      .min(1)
      .max(86_400)
      .default(120)
      .describe(
        'All-reduce timeout. If a rank waits this long for a peer, the attempt fails and the missing rank is reported. Loading a batch can take 80 % of this. Both limits are at least three forward and backward passes, as predicted or as measured, and at least one step.',
      ),
  })
  .describe('Settings for the gradient all-reduce.')
  .default({
    algorithm: 'Auto',
    transport: 'Auto',
    port: 29_600,
    heartbeatTimeoutSeconds: 30,
    timeoutSeconds: 120,
  });
