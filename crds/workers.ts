import { z } from 'zod';
import { gpuForEachProcess, limits, noIdleGpus } from './accelerator.ts';
import { type CelRule, type Rule, withRules } from './cel-rule.ts';
import { volumeName, volumePath } from './checkpoint.ts';

/** The pod fields that the operator sets. The CEL rules below and the Helm chart both reject these fields. */
export const reservedFields = {
  labels: [
    ...['name', 'instance', 'component', 'managed-by'].map((name) => `app.kubernetes.io/${name}`),
    ...['job', 'attempt', 'worker-index'].map((name) => `hayate.dev/${name}`),
  ],
  variablePrefix: 'HAYATE_',
  /** The `HAYATE_` variables that a user may still set. docs/reference/environment.md describes them. */
  userVariables: [
    'HAYATE_ENGINE',
    'HAYATE_DEVICE',
    'HAYATE_SHARE_GPU',
    'HAYATE_EXPERT_KERNELS',
    'HAYATE_LOADER_THREADS',
    'HAYATE_XLA_PLUGIN',
    'HAYATE_NCCL_LIBRARY',
    'HAYATE_GPU_MEMORY_LIMIT_MIB',
    'HAYATE_TOKEN_CACHE',
    'HAYATE_LINK_TARGETS',
  ],
  ports: ['control', 'metrics'],
  /** Maps each reserved field of the pod or the worker container to the values that a template may still set. */
  pod: { hostname: [], subdomain: [], restartPolicy: ['Never'] },
  worker: { readinessProbe: [], terminationMessagePath: ['/dev/termination-log'] },
} as const;

const environmentVariable = z.looseObject({
  name: z
    .string()
    .min(1)
    .max(256)
    .describe(
      'Name of the variable. Names that start with HAYATE_ are reserved, except those in the reference of environment variables.',
    ),
  value: z.string().max(32_768).optional(),
});

const claims = z
  .array(z.looseObject({ name: z.string().min(1).max(63) }))
  .max(64)
  .describe("Entries of the pod's resourceClaims that this container uses. A worker with claims runs on GPUs.");

/** Declares a field that the operator sets itself. If the field were undeclared, no CEL rule could reject it. */
const reserved = <T extends z.ZodType>(schema: T, note: string) => schema.optional().describe(note);
const inSidecars = 'Only for sidecars: the operator sets it in the worker container.';

const container = z.looseObject({
  name: z.string().min(1).max(63),
  image: z.string().max(512).optional().describe("Container image. Defaults to the operator's worker image."),
  command: z.array(z.string().max(4096)).max(64).optional(),
  args: z.array(z.string().max(4096)).max(256).optional(),
  workingDir: z.string().max(4096).optional(),
  env: z.array(environmentVariable).max(256).optional(),
  ports: z
    .array(z.looseObject({ name: z.string().max(15).optional() }))
    .max(64)
    .optional()
    .describe('In the worker container, the names control and metrics are reserved.'),
  volumeMounts: z
    .array(z.looseObject({ mountPath: z.string().max(4096) }))
    .max(256)
    .optional(),
  readinessProbe: reserved(z.looseObject({}), inSidecars),
  terminationMessagePath: reserved(z.string().max(4096), inSidecars),
  resources: z.looseObject({ limits: limits.optional(), claims: claims.optional() }).optional(),
});

/** Only `spec` keeps undeclared fields. So the API server refuses a field of the pod that is indented too little. */
const podTemplate = z.object({
  metadata: z
    .object({
      labels: z.record(z.string(), z.string().max(63)).optional(),
      annotations: z.record(z.string(), z.string().max(65_536)).optional(),
    })
    .optional(),
  spec: z
    .looseObject({
      containers: z.array(container).min(1).max(16).optional().describe('The first container is the worker.'),
      volumes: z
        .array(z.looseObject({ name: z.string().max(63) }))
        .max(256)
        .optional(),
      hostname: reserved(z.string().max(63), 'Must not be set: the operator names the workers.'),
      subdomain: reserved(z.string().max(63), 'Must not be set: the operator names the workers.'),
      restartPolicy: z
        .enum(reservedFields.pod.restartPolicy)
        .optional()
        .describe('Must be Never: the operator replaces failed pods.'),
    })
    .optional(),
});

type Template = z.output<typeof podTemplate>;

const { labels: ownLabels, ports: ownPorts, variablePrefix, userVariables } = reservedFields;
const [terminationLog] = reservedFields.worker.terminationMessagePath;
const noWorker = '!has(self.spec) || !has(self.spec.containers) || size(self.spec.containers) == 0';
const celList = (items: readonly string[]) => `[${items.map((item) => `'${item}'`).join(', ')}]`;

const isReservedVariable = (name: string) =>
  name.startsWith(variablePrefix) && !userVariables.some((allowed) => allowed === name);

/** Rejects a template that sets a reserved field. Otherwise the operator would silently overwrite the field. */
const templateRules: Rule<Template>[] = [
  {
    rule: `!has(self.spec) || !has(self.spec.containers) || self.spec.containers.all(c, !has(c.env) || c.env.all(e, !e.name.startsWith('${variablePrefix}') || e.name in ${celList(userVariables)}))`,
    message: `environment variables that start with ${variablePrefix} are reserved for the operator, except ${userVariables.join(', ')}`,
    holds: ({ spec }) => !spec?.containers?.some(({ env }) => env?.some(({ name }) => isReservedVariable(name))),
  },
  {
    rule: `${noWorker} || !has(self.spec.containers[0].readinessProbe)`,
    message:
      "remove the readinessProbe of the first container: it must run Hayate's worker, which is ready once it trains",
    holds: ({ spec }) => spec?.containers?.[0]?.readinessProbe === undefined,
  },
  {
    rule: `${noWorker} || !has(self.spec.containers[0].terminationMessagePath) || self.spec.containers[0].terminationMessagePath == '${terminationLog}'`,
    message: `remove the terminationMessagePath of the first container: the worker writes to ${terminationLog}`,
    holds: ({ spec }) => (spec?.containers?.[0]?.terminationMessagePath ?? terminationLog) === terminationLog,
  },
  {
    rule: `${noWorker} || !has(self.spec.containers[0].ports) || self.spec.containers[0].ports.all(p, !has(p.name) || !(p.name in ${celList(ownPorts)}))`,
    message: 'the port names control and metrics of the first container are reserved; see communication.port',
    holds: ({ spec }) => !spec?.containers?.[0]?.ports?.some(({ name = '' }) => ownPorts.some((port) => port === name)),
  },
  {
    rule: '!has(self.spec) || (!has(self.spec.hostname) && !has(self.spec.subdomain))',
    message: 'remove hostname and subdomain: workers find each other by the names that the operator gives them',
    holds: ({ spec }) => spec?.hostname === undefined && spec?.subdomain === undefined,
  },
  {
    rule: `!has(self.metadata) || !has(self.metadata.labels) || ${celList(ownLabels)}.all(l, !(l in self.metadata.labels))`,
    message: `these labels are reserved for the operator: ${ownLabels.join(', ')}`,
    holds: ({ metadata }) => !ownLabels.some((label) => metadata?.labels?.[label] !== undefined),
  },
];

const pod = 'self.workers.template.spec';
const checkpointMounts = [volumePath, `${volumePath}/`];

/** Rejects `volumeClaimName` if the pod template already has a checkpoint volume, which the claim would replace. */
export const oneCheckpointVolume = {
  rule: `!has(self.checkpoint.volumeClaimName) || !has(${pod}) || ((!has(${pod}.volumes) || ${pod}.volumes.all(v, v.name != '${volumeName}')) && (!has(${pod}.containers) || size(${pod}.containers) == 0 || !has(${pod}.containers[0].volumeMounts) || ${pod}.containers[0].volumeMounts.all(m, !(m.mountPath in ${celList(checkpointMounts)}))))`,
  message: `the claim is the volume ${volumeName} at ${volumePath}; remove volumeClaimName, or use another name and path in workers.template`,
  fieldPath: '.checkpoint.volumeClaimName',
} satisfies CelRule;

export function hasCheckpointVolume({ spec }: Template): boolean {
  const mounts = spec?.containers?.[0]?.volumeMounts ?? [];
  const isMounted = mounts.some(({ mountPath }) => checkpointMounts.includes(mountPath));
  return isMounted || (spec?.volumes ?? []).some(({ name }) => name === volumeName);
}

export const maxReplicas = 1024;

const fields = z.object({
  replicas: z.int32().min(1).max(maxReplicas).describe('Number of worker pods.'),
  minReplicas: z
    .int32()
    .min(1)
    .max(maxReplicas)
    .optional()
    .describe(
      'Makes the job elastic: if it cannot get all its pods, it runs on as many as it can get, down to this number, and grows again when it can. The global batch stays the same. Defaults to replicas.',
    ),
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
  template: withRules(podTemplate, ...templateRules)
    .default({})
    .describe('PodTemplateSpec of a worker; the first container is the worker.'),
});

export const workers = withRules(
  fields,
  noIdleGpus,
  gpuForEachProcess,
  {
    rule: '!has(self.minReplicas) || self.minReplicas <= self.replicas',
    message: 'minReplicas must not exceed replicas',
    fieldPath: '.minReplicas',
    holds: (w) => w.minReplicas === undefined || w.minReplicas <= w.replicas,
  },
  {
    rule: "self.resourceName == '' || self.resourceName.contains('/')",
    message: 'must be a fully qualified resource name, such as nvidia.com/gpu',
    fieldPath: '.resourceName',
    holds: (w) => w.resourceName === '' || w.resourceName.includes('/'),
  },
).describe('The group of worker pods.');
