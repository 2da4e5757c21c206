import { z } from 'zod';
import { checkpoint, volumeName, volumePath } from './checkpoint.ts';
import { defaultWorkerName } from './pod-template.ts';
import { scheduling } from './scheduling.ts';

/** Validated as part of each job's pod template. */
const passthrough = z.looseObject({});

/** `status.defaults` of a TrainingJob. */
export const jobDefaults = z.object({
  checkpoint: z
    .object({
      directory: z.string().min(1).max(4096).optional().describe('For example s3://BUCKET/PREFIX.'),
      volumeClaimName: checkpoint.shape.volumeClaimName.describe("A claim that exists in each job's namespace."),
    })
    .optional()
    .describe('Checkpoint location of jobs that set no directory and mount no checkpoint volume.'),
  resources: passthrough
    .optional()
    .describe('Requests and limits of the worker container, for each resource that a job does not mention.'),
  envFrom: z
    .array(passthrough)
    .optional()
    .describe("Sources of environment variables, such as a Secret with S3 credentials. A job's own take precedence."),
  tolerations: z.array(passthrough).optional().describe('Tolerations of jobs that set none.'),
  queueName: scheduling.unwrap().shape.queueName.describe('Kueue LocalQueue of jobs that set none.'),
});

export type JobDefaults = z.output<typeof jobDefaults>;

const quantities = z.record(
  z.string(),
  z.union([z.number(), z.string().regex(/^(\d+\.?\d*|\.\d+)([numkMGTPE]|[KMGTPE]i|[eE][+-]?\d+)?$/)]),
);
const reference = z.strictObject({ name: z.string().min(1), optional: z.boolean().optional() });

const envSource = z
  .strictObject({ secretRef: reference, configMapRef: reference, prefix: z.string() })
  .partial()
  .refine(({ secretRef, configMapRef }) => !secretRef !== !configMapRef, 'set either secretRef or configMapRef');

const toleration = z
  .strictObject({
    key: z.string(),
    operator: z.enum(['Equal', 'Exists', 'Lt', 'Gt']),
    value: z.string(),
    effect: z.enum(['', 'NoSchedule', 'PreferNoSchedule', 'NoExecute']),
    tolerationSeconds: z.int(),
  })
  .partial();

const strictField = <T extends z.ZodType>(name: keyof JobDefaults, schema: T) =>
  schema.optional().describe(jobDefaults.shape[name].description ?? '');

/** The chart value `jobDefaults`. It rejects unknown fields, because a typo would be copied to every new job. */
export const strictJobDefaults = jobDefaults.strict().extend({
  checkpoint: strictField('checkpoint', jobDefaults.shape.checkpoint.unwrap().strict()),
  resources: strictField('resources', z.strictObject({ requests: quantities, limits: quantities }).partial()),
  envFrom: strictField('envFrom', z.array(envSource)),
  tolerations: strictField('tolerations', z.array(toleration)),
});

type Resources = Partial<Record<'requests' | 'limits', object>>;

/** The fields of a pod template that defaults affect. */
interface PodSpec {
  containers?: { resources?: Resources; envFrom?: object[]; volumeMounts?: { mountPath: string }[] }[];
  volumes?: { name: string }[];
}

interface Spec {
  checkpoint: z.output<typeof checkpoint>;
  scheduling?: z.output<typeof scheduling>;
  workers: { template?: { spec?: unknown } };
}

/** The spec that a job runs with. Whatever the job sets itself takes precedence. */
export function withJobDefaults<S extends Spec>(spec: S, defaults: JobDefaults | undefined): S {
  if (defaults === undefined) return spec;
  const { resources, envFrom, tolerations, queueName } = defaults;
  const pod = (spec.workers.template?.spec ?? {}) as PodSpec;
  const [own = {}, ...sidecars] = pod.containers ?? [];
  const worker = {
    name: defaultWorkerName,
    ...own,
    ...(resources && { resources: withDefaultResources(own.resources ?? {}, resources) }),
    ...(envFrom && { envFrom: [...envFrom, ...(own.envFrom ?? [])] }),
  };
  const podSpec = { ...(tolerations && { tolerations }), ...pod, containers: [worker, ...sidecars] };
  return {
    ...spec,
    ...(queueName && { scheduling: { queueName, ...spec.scheduling } }),
    checkpoint: { ...spec.checkpoint, ...(hasCheckpointLocation(spec, pod) ? {} : defaults.checkpoint) },
    workers: { ...spec.workers, template: { ...spec.workers.template, spec: podSpec } },
  };
}

/** A default request could exceed the job's own limit, so a resource gets both defaults or neither. */
function withDefaultResources(own: Resources, defaults: Resources): Resources {
  const mentioned = { ...own.requests, ...own.limits };
  const merged = (kind: keyof Resources) => ({
    ...Object.fromEntries(Object.entries(defaults[kind] ?? {}).filter(([name]) => !(name in mentioned))),
    ...own[kind],
  });
  return { ...own, requests: merged('requests'), limits: merged('limits') };
}

function hasCheckpointLocation({ checkpoint: own }: Spec, { containers, volumes = [] }: PodSpec): boolean {
  return (
    own.directory !== checkpoint.shape.directory.parse(undefined) ||
    own.volumeClaimName !== undefined ||
    volumes.some(({ name }) => name === volumeName) ||
    (containers?.[0]?.volumeMounts ?? []).some(({ mountPath }) => `${mountPath}/`.startsWith(`${volumePath}/`))
  );
}
