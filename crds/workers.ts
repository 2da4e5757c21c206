import { z } from 'zod';
import { gpuForEachProcess, hasGpuForEachProcess, hasIdleGpus, limits, noIdleGpus } from './accelerator.ts';
import { type CelRule, cel } from './cel-rule.ts';

const environmentVariable = z.looseObject({
  name: z.string().min(1).max(256).describe('Name of the variable; names starting with HAYATE_ are reserved.'),
  value: z.string().max(32_768).optional(),
});

const claims = z
  .array(z.looseObject({ name: z.string().min(1).max(63) }))
  .max(64)
  .describe("Entries of the pod's resourceClaims that this container uses. A worker with claims runs on GPUs.");

const container = z.looseObject({
  name: z.string().min(1).max(63),
  image: z.string().max(512).optional().describe("Container image. Defaults to the operator's worker image."),
  command: z.array(z.string().max(4096)).max(64).optional(),
  args: z.array(z.string().max(4096)).max(256).optional(),
  workingDir: z.string().max(4096).optional(),
  env: z.array(environmentVariable).max(256).optional(),
  resources: z.looseObject({ limits: limits.optional(), claims: claims.optional() }).optional(),
});

const podTemplate = z.looseObject({
  metadata: z
    .object({
      labels: z.record(z.string(), z.string().max(63)).optional(),
      annotations: z.record(z.string(), z.string().max(65_536)).optional(),
    })
    .optional(),
  spec: z
    .looseObject({
      containers: z.array(container).min(1).max(16).optional().describe('The first container is the worker.'),
      restartPolicy: z.enum(['Never']).optional().describe('Must be Never: the operator replaces failed pods.'),
    })
    .optional(),
});

const reservedEnvironment = {
  rule: "!has(self.spec) || !has(self.spec.containers) || self.spec.containers.all(c, !has(c.env) || c.env.all(e, !e.name.startsWith('HAYATE_')))",
  message: 'environment variables that start with HAYATE_ are reserved for the operator',
} satisfies CelRule;

const extendedResource = {
  rule: "self.resourceName == '' || self.resourceName.contains('/')",
  message: 'must be a fully qualified resource name, such as nvidia.com/gpu',
  fieldPath: '.resourceName',
} satisfies CelRule;

/** `spec.workers` of a TrainingJob. */
export const workers = z
  .object({
    replicas: z.int32().min(1).max(1024).describe('Number of worker pods.'),
    processesPerWorker: z
      .int32()
      .min(1)
      .max(64)
      .default(1)
      .describe(
        'Number of processes per worker pod, like --nproc-per-node of torchrun. Each process is one rank and uses one GPU. Set it to the number of GPUs per node to use entire nodes. The all-reduce is faster within a pod than across pods.',
      ),
    resourceName: z
      .string()
      .max(253)
      .default('')
      .describe(
        'Extended resource to allocate once per process, for example nvidia.com/gpu. If set, workers run on GPUs and fail if none is available. If empty, nvidia.com/gpu is used if the limits of the first container request it. Workers with neither that limit nor resources.claims run on the CPU.',
      ),
    template: podTemplate
      .refine((t) => !t.spec?.containers?.some((c) => c.env?.some((e) => e.name.startsWith('HAYATE_'))), {
        message: reservedEnvironment.message,
      })
      .default({})
      .meta(cel(reservedEnvironment))
      .describe('PodTemplateSpec of a worker; the first container is the worker.'),
  })
  .refine((w) => !hasIdleGpus(w), { message: noIdleGpus.message, path: ['resourceName'] })
  .refine((w) => hasGpuForEachProcess(w), { message: gpuForEachProcess.message, path: ['processesPerWorker'] })
  .refine((w) => w.resourceName === '' || w.resourceName.includes('/'), {
    message: extendedResource.message,
    path: ['resourceName'],
  })
  .meta(cel(noIdleGpus, gpuForEachProcess, extendedResource))
  .describe('The group of worker pods.');
