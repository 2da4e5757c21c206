import { z } from 'zod';
import {
  acceleratorOf,
  asksForGpu,
  gpuForEachProcess,
  hasGpuForEachProcess,
  hasIdleGpus,
  limits,
  noIdleGpus,
} from './accelerator.ts';
import type { CelRule } from './cel-rule.ts';
import { checkpoint } from './checkpoint.ts';
import { communication, transport } from './communication.ts';
import { failurePolicy } from './failure-policy.ts';
import type { ObjectMeta } from './object-meta.ts';
import { program } from './program.ts';
import { divisible, ranksOf } from './ranks.ts';

/** API group, version and names of the custom resource. */
export const resource = {
  group: 'hayate.dev',
  version: 'v1alpha1',
  kind: 'TrainingJob',
  listKind: 'TrainingJobList',
  plural: 'trainingjobs',
  singular: 'trainingjob',
  shortNames: ['tj'],
  categories: ['all'],
} as const;

export const apiVersion = `${resource.group}/${resource.version}`;

const cel = (...rules: CelRule[]) => ({ 'x-kubernetes-validations': rules });

const environmentVariable = z.looseObject({
  name: z.string().min(1).max(256).describe('Name of the variable; names starting with HAYATE_ are reserved.'),
  value: z.string().max(32_768).optional(),
});

const container = z.looseObject({
  name: z.string().min(1).max(63),
  image: z.string().max(512).optional().describe("Image of the worker; omitted = the operator's default worker image."),
  command: z.array(z.string().max(4096)).max(64).optional(),
  args: z.array(z.string().max(4096)).max(256).optional(),
  workingDir: z.string().max(4096).optional(),
  env: z.array(environmentVariable).max(256).optional(),
  resources: z.looseObject({ limits: limits.optional() }).optional(),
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
      restartPolicy: z
        .enum(['Never'])
        .optional()
        .describe('Only Never: the operator restarts the whole group, never one pod.'),
    })
    .optional(),
});

const reservedEnvironment = {
  rule: "!has(self.spec) || !has(self.spec.containers) || self.spec.containers.all(c, !has(c.env) || c.env.all(e, !e.name.startsWith('HAYATE_')))",
  message: 'environment variables that start with HAYATE_ are reserved for the operator',
} satisfies CelRule;

const extendedResource = {
  rule: "self.resourceName == '' || self.resourceName.contains('/')",
  message: "give the resource its full name, with its maker's domain, such as nvidia.com/gpu",
  fieldPath: '.resourceName',
} satisfies CelRule;

const workers = z
  .object({
    replicas: z.int32().min(1).max(1024).describe('Number of workers: one pod each.'),
    processesPerWorker: z
      .int32()
      .min(1)
      .max(64)
      .default(1)
      .describe(
        'Number of processes in each worker. Each process is one rank and uses one GPU. To use whole GPU machines, set this to the number of GPUs in a machine. Processes of one worker also exchange gradients faster than those of several.',
      ),
    resourceName: z
      .string()
      .max(253)
      .default('')
      .describe(
        'Extended resource of which each process gets one, for example nvidia.com/gpu. Workers then compute on GPUs, or fail if there is none. Empty = nvidia.com/gpu if the limits of the first container ask for it; otherwise workers compute on the CPU.',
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

const stepsOrEpochs: CelRule = {
  rule: 'has(self.steps) != has(self.epochs)',
  message: 'give exactly one of steps and epochs',
  fieldPath: '.steps',
};

const training = z
  .object({
    program,
    parameters: z
      .looseObject({})
      .default({})
      .describe('Parameters of the program, whose own schema checks them when a worker starts.'),
    globalBatchSize: z
      .int32()
      .min(1)
      .max(1_048_576)
      .describe(
        'Samples in one step, over all workers. Must be a multiple of workers.replicas × workers.processesPerWorker.',
      ),
    steps: z.int32().min(1).optional().describe('Number of training steps. Give exactly one of steps and epochs.'),
    epochs: z
      .int32()
      .min(1)
      .optional()
      .describe(
        'Number of passes over the training data, whose size the program must declare. The job runs ceil(epochs × samples / globalBatchSize) steps; see status.progress.totalSteps.',
      ),
    seed: z.int32().min(0).default(42).describe('Decides the initial weights, the order of the data and dropout.'),
    precision: z
      .enum(['Float32', 'TF32'])
      .default('Float32')
      .describe(
        'Float32 computes in float32 throughout. TF32 rounds the factors of matrix products and convolutions to 10 bits of mantissa instead of 23 and sums the products in float32, for speed; everything else, weights and gradients too, stays float32. TF32 needs workers.resourceName and a GPU of the Ampere generation or newer.',
      ),
  })
  .refine((t) => (t.steps === undefined) !== (t.epochs === undefined), {
    message: stepsOrEpochs.message,
    path: ['steps'],
    when: ({ value }) => z.looseObject({}).safeParse(value).success,
  })
  .meta(cel(stepsOrEpochs))
  .describe('What is trained.');

const memory = z
  .object({
    recycling: z
      .boolean()
      .default(true)
      .describe(
        'Frees each buffer after its last use, so that the same step can use its memory again. False keeps all buffers until the end of the step, for comparison.',
      ),
  })
  .describe('How device memory is planned.');

const cleanup = z
  .object({
    pods: z
      .enum(['None', 'Running', 'All'])
      .default('Running')
      .describe('Which pods are deleted when the job has finished.'),
    ttlSecondsAfterFinished: z.int32().min(0).optional().describe('Delete the job itself this long after its end.'),
  })
  .describe('What is removed at the end.');

const divisibleParts = z.looseObject({
  workers: z.looseObject({ replicas: workers.shape.replicas, processesPerWorker: workers.shape.processesPerWorker }),
  training: z.looseObject({ globalBatchSize: training.shape.globalBatchSize }),
});

const tf32NeedsGpu: CelRule = {
  rule: `self.training.precision != 'TF32' || self.workers.resourceName != '' || ${asksForGpu('self.workers')}`,
  message:
    'TF32 is computed by GPUs only; set workers.resourceName, for example to nvidia.com/gpu, or training.precision to Float32',
  fieldPath: '.training.precision',
};

const transportOfGpus: CelRule = {
  rule: `self.communication.transport == 'Auto' || (self.workers.resourceName == '' && !${asksForGpu('self.workers')})`,
  message: 'GPUs exchange gradients by NCCL; leave communication.transport out, or set it to Auto',
  fieldPath: '.communication.transport',
};

const transportParts = z.looseObject({
  workers: z.looseObject({ resourceName: workers.shape.resourceName, template: workers.shape.template }),
  communication: z.looseObject({ transport }),
});

const precisionParts = z.looseObject({
  workers: z.looseObject({ resourceName: workers.shape.resourceName, template: workers.shape.template }),
  training: z.looseObject({ precision: training.shape.precision }),
});

const whileSuspended = (path: string): CelRule => ({
  rule: `self.suspend || oldSelf.suspend || self.${path} == oldSelf.${path}`,
  message: `${path} can change only while suspend is true`,
  fieldPath: `.${path}`,
});

/** Fields that can change only while the job is suspended. */
const suspendedOnly = ['workers', 'training', 'communication.port'] as const;

export const trainingJobSpec = z
  .object({
    suspend: z
      .boolean()
      .default(false)
      .describe('While true, the job has no pods. When it is false again, the job goes on from its last checkpoint.'),
    workers,
    training,
    communication,
    memory: memory.default({ recycling: true }),
    checkpoint: checkpoint.default({ everySteps: 100, keep: 2, directory: 'checkpoints' }),
    failurePolicy,
    limits: z
      .object({
        startupSeconds: z
          .int32()
          .min(1)
          .max(86_400)
          .default(900)
          .describe(
            'A group that is not training this long after its last worker was given a node counts as failed. A group that has only a part of its nodes after this time gives them back and tries again later.',
          ),
      })
      .default({ startupSeconds: 900 })
      .describe('Time limits.'),
    cleanup: cleanup.default({ pods: 'Running' }),
  })
  .refine((s) => s.training.globalBatchSize % ranksOf(s.workers) === 0, {
    message: divisible.message,
    path: ['training', 'globalBatchSize'],
    // Also when another field is wrong: all problems of a manifest are named at once.
    when: ({ value }) => divisibleParts.safeParse(value).success,
  })
  .refine((s) => s.training.precision !== 'TF32' || acceleratorOf(s.workers) !== '', {
    message: tf32NeedsGpu.message,
    path: ['training', 'precision'],
    when: ({ value }) => precisionParts.safeParse(value).success,
  })
  .refine((s) => s.communication.transport === 'Auto' || acceleratorOf(s.workers) === '', {
    message: transportOfGpus.message,
    path: ['communication', 'transport'],
    when: ({ value }) => transportParts.safeParse(value).success,
  })
  .meta(cel(divisible, tf32NeedsGpu, transportOfGpus, ...suspendedOnly.map(whileSuspended)));

const time = z.iso.datetime();
const decimal = z.string().max(32).describe('A decimal number, as text.');

/** The conditions that this release sets. */
export type ConditionType =
  | 'Accepted'
  | 'CheckpointsKept'
  | 'InitialWeightsFit'
  | 'Running'
  | 'Restarting'
  | 'Suspended'
  | 'Succeeded'
  | 'Failed';

const condition = z.object({
  // Not an enum: after a rollback, an operator reads the conditions of a newer one.
  type: z.string().min(1).max(316),
  status: z.enum(['True', 'False', 'Unknown']),
  observedGeneration: z.int().optional(),
  lastTransitionTime: time,
  reason: z.string().min(1).max(1024),
  message: z.string().max(32_768),
});

const failure = z.object({
  attempt: z.int32(),
  class: z.string().max(64),
  rank: z.int32().optional(),
  pod: z.string().max(253).optional(),
  exitCode: z.int32().optional(),
  reason: z.string().max(256),
  message: z.string().max(1024),
  step: z.int().optional(),
  time,
});

export const phases = ['Pending', 'Starting', 'Running', 'Restarting', 'Suspended', 'Succeeded', 'Failed'] as const;
export type Phase = (typeof phases)[number];

const validation = z.object({ step: z.int(), metrics: z.record(z.string(), decimal) });

/** Written by telemetry only, from rank 0's /status; see worker/rank/telemetry and operator/trainingjob/status/progress.ts. */
export const progress = z.object({
  step: z.int(),
  totalSteps: z.int(),
  loss: decimal.optional(),
  validation: validation.optional().describe('The last metrics of the model on validation samples.'),
  best: validation.optional().describe('The metrics of the best model so far.'),
  stoppedEarly: z.string().max(1024).optional().describe('Why the training ended before its last step.'),
  samplesPerSecond: decimal.optional(),
  stepSeconds: decimal.optional(),
  exposedCommunicationSeconds: decimal.optional(),
  shortestStepSeconds: decimal
    .optional()
    .describe('What a step would take if gradients were exchanged in the best possible way.'),
  memory: z.object({ predicted: decimal, measured: decimal, device: decimal.optional() }).optional(),
  engine: z.string().max(64).optional(),
  weightsDigest: z.string().max(128).optional(),
  time,
});

export const trainingJobStatus = z.object({
  observedGeneration: z.int().optional(),
  phase: z.enum(phases).optional(),
  attempt: z
    .int32()
    .optional()
    .describe('Number of the newest start of the whole group. Pods and messages of earlier starts are ignored.'),
  restarts: z
    .object({ counted: z.int32(), uncounted: z.int32().optional(), nextTime: time.optional() })
    .optional()
    .describe(
      'counted: restarts after failures, at most failurePolicy.maxRestarts. uncounted: restarts without a failure, as after an eviction. nextTime: the group starts again then.',
    ),
  workers: z
    .object({
      desired: z.int32(),
      created: z.int32(),
      ready: z.int32(),
      succeeded: z.int32(),
      failed: z.int32(),
      summary: z.string().max(32),
    })
    .optional(),
  replicas: z.int32().optional(),
  selector: z.string().max(512).optional(),
  progress: progress.optional(),
  checkpoint: z.object({ step: z.int(), time }).optional(),
  failures: z.array(failure).max(10).optional(),
  conditions: z
    .array(condition)
    .max(16)
    .optional()
    .meta({ 'x-kubernetes-list-type': 'map', 'x-kubernetes-list-map-keys': ['type'] }),
  startTime: time.optional(),
  attemptStartTime: time.optional().describe('When the newest start of the whole group began.'),
  completionTime: time.optional(),
});

/** Longest job name: pod names `<job>-w<index>-a<attempt>` must stay DNS labels. */
export const maxNameLength = 45;

/** Services and pod names are made of the job's name; a Service's must start with a letter (RFC 1035). */
const namePattern = /^[a-z]([-a-z0-9]*[a-z0-9])?$/;

export const trainingJob = z.object({
  apiVersion: z.literal(apiVersion),
  kind: z.literal(resource.kind),
  metadata: z.looseObject({ name: z.string().max(maxNameLength).regex(namePattern) }),
  spec: trainingJobSpec,
  status: trainingJobStatus.optional(),
});

/** Rules at the root of the resource. */
export const rootRules: readonly CelRule[] = [
  {
    rule: `size(self.metadata.name) <= ${maxNameLength}`,
    message: `metadata.name must be no longer than ${maxNameLength} characters, since pod names are made of it`,
  },
  {
    rule: `self.metadata.name.matches('${namePattern.source}')`,
    message:
      'metadata.name must be lower case letters, digits and dashes, starting with a letter, since a Service gets the same name',
  },
];

export type TrainingJobSpec = z.output<typeof trainingJobSpec>;
export type TrainingJobStatus = z.output<typeof trainingJobStatus>;
export type Condition = z.output<typeof condition>;
export type Failure = z.output<typeof failure>;
export type Progress = z.output<typeof progress>;

/** A TrainingJob as the API server returns it, defaults filled in. */
export interface TrainingJob {
  apiVersion: typeof apiVersion;
  kind: typeof resource.kind;
  metadata: ObjectMeta & { namespace: string; uid: string };
  spec: TrainingJobSpec;
  status?: TrainingJobStatus;
}
