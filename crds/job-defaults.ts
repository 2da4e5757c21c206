import { z } from 'zod';
import { checkpoint, volumeName, volumePath } from './checkpoint.ts';
import { containerFields, defaultWorkerName, podFields } from './pod-template.ts';
import { scheduling } from './scheduling.ts';

export const jobDefaults = z.object({
  checkpoint: z
    .object({
      directory: z.string().min(1).max(4096).optional().describe('For example s3://BUCKET/PREFIX.'),
      volumeClaimName: checkpoint.shape.volumeClaimName.describe("A claim that exists in each job's namespace."),
    })
    .optional()
    .describe('Checkpoint location of jobs that set no directory and mount no checkpoint volume.'),
  queueName: scheduling.unwrap().shape.queueName.describe('Kueue LocalQueue of jobs that set none.'),
  template: z
    .looseObject({})
    .optional()
    .describe("PodTemplateSpec that each job's workers.template is merged into. The first container is the worker."),
});

export type JobDefaults = z.output<typeof jobDefaults>;

const strings = z.record(z.string(), z.string());
const quantities = z.record(
  z.string(),
  z.union([z.number(), z.string().regex(/^(\d+(\.\d*)?|\.\d+)([numkMGTPE]|[KMGTPE]i|[eE][+-]?\d+)?$/)]),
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

/** Builds an object schema that rejects fields not listed in `known`. Only the fields in `shape` are type-checked. */
const objectOf = (known: readonly string[], shape: z.ZodRawShape) =>
  z
    .looseObject(shape)
    .partial()
    .superRefine((object, context) => {
      for (const key of Object.keys(object).filter((name) => !known.includes(name)))
        context.addIssue({ code: 'custom', path: [key], message: 'is not a known field' });
    })
    .meta({ propertyNames: { enum: known } });

const container = objectOf(containerFields, {
  resources: z.strictObject({ requests: quantities, limits: quantities, claims: z.array(z.looseObject({})) }).partial(),
  envFrom: z.array(envSource),
});

const template = z
  .strictObject({
    metadata: z.strictObject({ labels: strings, annotations: strings }).partial(),
    spec: objectOf(podFields, {
      containers: z.array(container),
      imagePullSecrets: z.array(z.strictObject({ name: z.string() })),
      nodeSelector: strings,
      priorityClassName: z.string(),
      serviceAccountName: z.string(),
      tolerations: z.array(toleration),
    }).describe('Any other field of a PodSpec is allowed too.'),
  })
  .partial();

const strictField = <T extends z.ZodType>(name: keyof JobDefaults, schema: T) =>
  schema.optional().describe(jobDefaults.shape[name].description ?? '');

/** Schema of the Helm value `jobDefaults`. Rejects unknown fields, because a typo would be copied to every new job. */
export const strictJobDefaults = jobDefaults.strict().extend({
  checkpoint: strictField('checkpoint', jobDefaults.shape.checkpoint.unwrap().strict()),
  template: strictField('template', template),
});

type Fields = Record<string, unknown>;
type Resources = Partial<Record<'requests' | 'limits', object>>;

interface Template {
  spec?: { containers?: { name?: string; volumeMounts?: { mountPath: string }[] }[]; volumes?: { name: string }[] };
}

interface Spec {
  checkpoint: z.output<typeof checkpoint>;
  scheduling?: z.output<typeof scheduling>;
  workers: { template?: object };
}

/** Returns `spec` with `defaults` filled in. Values that the job sets take precedence over the defaults. */
export function withJobDefaults<S extends Spec>(spec: S, defaults: JobDefaults | undefined): S {
  if (defaults === undefined) return spec;
  const { queueName } = defaults;
  const own: Template = spec.workers.template ?? {};
  // The worker is the first container, both in the job's template and in the default template. Containers are merged by
  // name, so give these two containers the same name.
  const name = own.spec?.containers?.[0]?.name ?? defaultWorkerName;
  const withWorker = ({ spec: pod, ...rest }: Template) => {
    const [worker, ...sidecars] = pod?.containers ?? [];
    return { ...rest, spec: { ...pod, containers: [{ ...worker, name }, ...sidecars] } };
  };
  return {
    ...spec,
    ...(queueName && { scheduling: { queueName, ...spec.scheduling } }),
    checkpoint: { ...spec.checkpoint, ...(hasCheckpointLocation(spec, own) ? {} : defaults.checkpoint) },
    workers: { ...spec.workers, template: mergeTemplates(withWorker(defaults.template ?? {}), withWorker(own)) },
  };
}

/** Returns a function that merges two objects. If a field has no entry in `rules`, the value in `own` wins. */
function byField(rules: Record<string, (defaults: never, own: never) => unknown>) {
  return (defaults: object, own: object): Fields => {
    // Use a Map, because assigning a field named `__proto__` to an object would give the object unchecked fields.
    const result = new Map<string, unknown>(Object.entries(defaults));
    for (const [field, value] of Object.entries(own)) {
      const defaultValue = result.get(field) ?? null;
      const isMerged = Object.hasOwn(rules, field) && defaultValue !== null && value !== null;
      result.set(field, isMerged ? rules[field]!(defaultValue as never, value as never) : value);
    }
    return Object.fromEntries(result);
  };
}

const byKey = (defaults: object, own: object) => ({ ...defaults, ...own });

/** Merges two lists by `key`. Default items come first, so that a job's env variables can refer to the defaults. */
const byItem =
  (key: string, combine = (_default: Fields, own: Fields) => own) =>
  (defaults: Fields[], own: Fields[]) => {
    const defaultKeys = new Set(defaults.map((item) => item[key]));
    const ownByKey = Map.groupBy(own, (item) => item[key]);
    const combined = defaults.flatMap((item) => {
      const same = ownByKey.get(item[key]);
      if (same === undefined) return item;
      // If the defaults repeat the key, the job's item replaces all those items, but appears only once.
      ownByKey.set(item[key], []);
      return same[0] === undefined ? [] : combine(item, same[0]);
    });
    return [...combined, ...own.filter((item) => !defaultKeys.has(item[key]))];
  };

/*
 * A rule relies on the type of its field, so `templateShape` must check each of these fields. Each level has its own
 * rules, because a field at another level, such as `env` in the pod's spec, can have any type.
 */
const mergeContainers = byField({
  env: byItem('name'),
  envFrom: (defaults: object[], own: object[]) => [...defaults, ...own],
  resources: withDefaultResources,
  securityContext: byKey,
  volumeMounts: byItem('mountPath'),
});

const mergeTemplates = byField({
  metadata: byField({ labels: byKey, annotations: byKey }),
  spec: byField({
    affinity: byKey,
    containers: byItem('name', mergeContainers),
    imagePullSecrets: byItem('name'),
    initContainers: byItem('name', mergeContainers),
    nodeSelector: byKey,
    resourceClaims: byItem('name'),
    resources: withDefaultResources,
    securityContext: byKey,
    volumes: byItem('name'),
  }),
});

/**
 * Merges a container's resources. If the job sets a request or a limit for a resource, both defaults for that resource
 * are dropped. Otherwise the default request could exceed the job's limit.
 */
function withDefaultResources(defaults: Resources, own: Resources): Resources {
  const mentioned = { ...own.requests, ...own.limits };
  const amounts = (kind: keyof Resources) => ({
    ...Object.fromEntries(Object.entries(defaults[kind] ?? {}).filter(([name]) => !(name in mentioned))),
    ...own[kind],
  });
  return { ...defaults, ...own, requests: amounts('requests'), limits: amounts('limits') };
}

function hasCheckpointLocation(
  { checkpoint: own }: Spec,
  { spec: { containers, volumes = [] } = {} }: Template,
): boolean {
  return (
    own.directory !== checkpoint.shape.directory.parse(undefined) ||
    own.volumeClaimName !== undefined ||
    volumes.some(({ name }) => name === volumeName) ||
    (containers?.[0]?.volumeMounts ?? []).some(({ mountPath }) => `${mountPath}/`.startsWith(`${volumePath}/`))
  );
}
