/** A test case shared by all validators. `field` is the path of the error in an invalid manifest. */
export type Sample = { what: string; manifest: unknown; field?: string };

type Fields = Record<string, unknown>;

const isFields = (value: unknown): value is Fields =>
  typeof value === 'object' && value !== null && !Array.isArray(value);

/** Deep merge, in which `undefined` removes a field. */
function merged(base: Fields, change: Fields): Fields {
  const out = { ...base };
  for (const [name, value] of Object.entries(change)) {
    const before = base[name];
    if (value === undefined) delete out[name];
    else out[name] = isFields(value) && isFields(before) ? merged(before, value) : value;
  }
  return out;
}

const minimal: Fields = {
  apiVersion: 'hayate.dev/v1alpha1',
  kind: 'TrainingJob',
  metadata: { name: 'job' },
  spec: {
    workers: { replicas: 2 },
    training: { program: { builtin: 'mnist' }, globalBatchSize: 64, steps: 10 },
  },
};

const manifest = (change: Fields): Fields => merged(minimal, change);
const spec = (change: Fields): Fields => manifest({ spec: change });
const container = (change: Fields): Fields =>
  spec({ workers: { template: { spec: { containers: [{ name: 'worker', ...change }] } } } });

const allFields = {
  suspend: true,
  workers: { replicas: 1024, processesPerWorker: 64, resourceName: 'nvidia.com/gpu' },
  training: {
    globalBatchSize: 1_048_576,
    steps: 2_147_483_647,
    seed: 0,
    parameters: { a: { b: [1, null, 'x'] } },
    precision: 'TF32',
    deterministic: true,
  },
  communication: {
    order: 'FIFO',
    algorithm: 'Auto',
    gradientPrecision: 'BFloat16',
    quantization: 'Int4',
    transport: 'Auto',
    port: 65_000,
    timeoutSeconds: 1,
  },
  memory: { budget: '1.5Gi', recycling: false },
  checkpoint: { everySteps: 1, keep: 1000, directory: '/volume/x', volumeClaimName: 'data.1' },
  failurePolicy: {
    maxRestarts: 0,
    rules: [{ action: 'FailJob', onExitCodes: [1, 255] }],
    backoff: { initialSeconds: 0.5, factor: 1.5, maxSeconds: 86_400, resetAfterSeconds: 1 },
  },
  limits: { startupSeconds: 86_400 },
  cleanup: { pods: 'None', ttlSecondsAfterFinished: 0 },
};

const inConfigMap = (configMap: Fields, module = 'train.ts'): Fields =>
  spec({ training: { program: { builtin: undefined, module, configMap } } });

/** Valid manifests. */
export const validSamples: readonly Sample[] = [
  { what: 'a minimal manifest', manifest: minimal },
  { what: 'every field set', manifest: spec(allFields) },
  { what: 'dependencies', manifest: spec({ dependsOn: [{ name: 'a' }, { name: 'b', status: 'Complete' }] }) },
  { what: 'gRPC between CPUs', manifest: spec({ communication: { transport: 'GRPC' } }) },
  { what: 'BFloat16 without a GPU', manifest: spec({ training: { precision: 'BFloat16' } }) },
  { what: 'Float32 without a GPU', manifest: spec({ training: { precision: 'Float32' } }) },
  {
    what: 'Float32 on a GPU',
    manifest: spec({ workers: { resourceName: 'nvidia.com/gpu' }, training: { precision: 'Float32' } }),
  },
  {
    what: 'a module instead of a built-in program',
    manifest: spec({ training: { program: { builtin: undefined, module: './train.ts' } } }),
  },
  { what: 'a program in a ConfigMap', manifest: inConfigMap({ name: 'mine' }, './train.ts') },
  {
    what: 'a program in a ConfigMap with subdirectories',
    manifest: inConfigMap(
      { name: 'mine', items: [{ key: 'lib_model.ts', path: 'lib/model..v2.ts' }] },
      'lib/model..v2.ts',
    ),
  },
  {
    what: 'null for fields with a default',
    manifest: spec({ communication: null, memory: { recycling: null }, suspend: null }),
  },
  {
    what: 'null for optional fields',
    manifest: spec({ cleanup: { ttlSecondsAfterFinished: null }, workers: { template: { spec: null } } }),
  },
  { what: 'a batch size that the ranks do not divide', manifest: spec({ workers: { replicas: 3 } }) },
  { what: 'an elastic job', manifest: spec({ workers: { minReplicas: 1 } }) },
  {
    what: "a micro-batch of a rank's whole batch",
    manifest: spec({ workers: { replicas: 4 }, training: { microBatchSize: 16 } }),
  },
  { what: 'one worker', manifest: spec({ workers: { replicas: 1 }, training: { globalBatchSize: 1 } }) },
  {
    what: 'pod fields that are not in the schema',
    manifest: spec({ workers: { template: { spec: { nodeSelector: { a: 'b' }, tolerations: [{}] } } } }),
  },
  {
    what: 'container fields that are not in the schema',
    manifest: container({ resources: { limits: { cpu: 2 } } }),
  },
  {
    what: 'TF32 with a GPU limit',
    manifest: merged(container({ resources: { limits: { 'nvidia.com/gpu': 1 } } }), {
      spec: { training: { precision: 'TF32' } },
    }),
  },
  {
    what: 'any GPU resource if resourceName is set',
    manifest: merged(container({ resources: { limits: { 'amd.com/gpu': '1', cpu: 0.5 } } }), {
      spec: { workers: { resourceName: 'amd.com/gpu' } },
    }),
  },
  {
    what: 'unused GPUs if resourceName is another resource',
    manifest: merged(container({ resources: { limits: { 'nvidia.com/gpu': 3, 'amd.com/gpu': 3 } } }), {
      spec: { workers: { resourceName: 'example.com/gpu' } },
    }),
  },
  {
    what: 'several processes on the CPU',
    manifest: spec({ workers: { processesPerWorker: 4 } }),
  },
  {
    what: 'one GPU per process, set by limits',
    manifest: merged(container({ resources: { limits: { 'nvidia.com/gpu': 8 } } }), {
      spec: { workers: { processesPerWorker: 8 }, training: { precision: 'TF32' } },
    }),
  },
  {
    what: 'one GPU per process, set by limits and resourceName',
    manifest: merged(container({ resources: { limits: { 'amd.com/gpu': '8' } } }), {
      spec: { workers: { processesPerWorker: 8, resourceName: 'amd.com/gpu' } },
    }),
  },
  { what: 'half an epoch', manifest: spec({ training: { steps: undefined, epochs: 0.5 } }) },
  { what: 'epochs instead of steps', manifest: spec({ training: { steps: undefined, epochs: 3 } }) },
  { what: 'a GPU limit of zero', manifest: container({ resources: { limits: { 'nvidia.com/gpu': 0 } } }) },
  {
    what: 'an environment variable',
    manifest: container({
      env: [{ name: 'A', value: 'b' }, { name: 'NOT_HAYATE_' }, { name: 'HAYATE_ENGINE', value: 'wasm' }],
    }),
  },
  {
    what: 'labels and annotations',
    manifest: manifest({ metadata: { labels: { a: 'b' }, annotations: { c: 'd' }, namespace: 'x' } }),
  },
  { what: 'the longest name', manifest: manifest({ metadata: { name: 'a'.repeat(45) } }) },
  {
    what: 'a status',
    manifest: manifest({
      status: {
        phase: 'Running',
        workers: { desired: 2, created: 2, ready: 1, succeeded: 0, failed: 0, summary: '1/2' },
      },
    }),
  },
  { what: 'checkpoints outside of the volume', manifest: spec({ checkpoint: { directory: '/var/tmp/x' } }) },
  {
    what: 'checkpoints at the root of a PVC',
    manifest: spec({ checkpoint: { directory: '/volume', volumeClaimName: 'data' } }),
  },
  {
    what: 'a string whose length is in characters, not code units',
    manifest: spec({ checkpoint: { directory: '疾風' } }),
  },
];

/** Invalid manifests, each with exactly one error. */
export const invalidSamples: readonly Sample[] = [
  {
    what: 'a minimum above replicas',
    manifest: spec({ workers: { minReplicas: 3 } }),
    field: 'spec.workers.minReplicas',
  },
  {
    what: 'a dependency in another namespace',
    manifest: spec({ dependsOn: [{ name: 'n/a' }] }),
    field: 'spec.dependsOn[0].name',
  },
  { what: 'no worker', manifest: spec({ workers: { replicas: 0 } }), field: 'spec.workers.replicas' },
  {
    what: 'too many workers',
    manifest: spec({ workers: { replicas: 2048 }, training: { globalBatchSize: 2048 } }),
    field: 'spec.workers.replicas',
  },
  { what: 'fractional replicas', manifest: spec({ workers: { replicas: 1.5 } }), field: 'spec.workers.replicas' },
  { what: 'replicas as a string', manifest: spec({ workers: { replicas: '2' } }), field: 'spec.workers.replicas' },
  {
    what: 'missing replicas',
    manifest: spec({ workers: { replicas: undefined } }),
    field: 'spec.workers.replicas',
  },
  { what: 'null workers', manifest: spec({ workers: { replicas: null } }), field: 'spec.workers.replicas' },
  { what: 'no workers section', manifest: spec({ workers: undefined }), field: 'spec.workers' },
  { what: 'no spec', manifest: manifest({ spec: undefined }), field: 'spec' },
  { what: 'a spec of the wrong type', manifest: manifest({ spec: 'x' }), field: 'spec' },
  { what: 'steps and epochs', manifest: spec({ training: { epochs: 2 } }), field: 'spec.training.steps' },
  {
    what: 'neither steps nor epochs',
    manifest: spec({ training: { steps: undefined } }),
    field: 'spec.training.steps',
  },
  { what: 'zero epochs', manifest: spec({ training: { steps: undefined, epochs: 0 } }), field: 'spec.training.epochs' },
  { what: 'negative steps', manifest: spec({ training: { steps: -1 } }), field: 'spec.training.steps' },
  {
    what: 'steps beyond 32 bits',
    manifest: spec({ training: { steps: 2_147_483_648 } }),
    field: 'spec.training.steps',
  },
  {
    what: 'a batch size below replicas',
    manifest: spec({ workers: { replicas: 65 } }),
    field: 'spec.training.globalBatchSize',
  },
  {
    what: 'a batch size above replicas but below the world size',
    manifest: spec({ workers: { processesPerWorker: 33 } }),
    field: 'spec.training.globalBatchSize',
  },
  {
    what: "a micro-batch beyond a rank's batch",
    manifest: spec({ workers: { replicas: 4 }, training: { microBatchSize: 17 } }),
    field: 'spec.training.globalBatchSize',
  },
  {
    what: 'a worker without a process',
    manifest: spec({ workers: { processesPerWorker: 0 } }),
    field: 'spec.workers.processesPerWorker',
  },
  {
    what: 'more processes than a machine has GPUs',
    manifest: spec({ workers: { replicas: 1, processesPerWorker: 128 }, training: { globalBatchSize: 128 } }),
    field: 'spec.workers.processesPerWorker',
  },
  {
    what: 'a batch size of zero',
    manifest: spec({ training: { globalBatchSize: 0 } }),
    field: 'spec.training.globalBatchSize',
  },
  { what: 'two programs', manifest: spec({ training: { program: { module: 'x' } } }), field: 'spec.training.program' },
  {
    what: 'no program',
    manifest: spec({ training: { program: { builtin: undefined } } }),
    field: 'spec.training.program',
  },
  {
    what: 'a program that does not exist',
    manifest: spec({ training: { program: { builtin: 'imagenet' } } }),
    field: 'spec.training.program.builtin',
  },
  {
    what: 'an empty module',
    manifest: spec({ training: { program: { builtin: undefined, module: '' } } }),
    field: 'spec.training.program.module',
  },
  {
    what: 'a built-in program with a ConfigMap',
    manifest: spec({ training: { program: { configMap: { name: 'x' } } } }),
    field: 'spec.training.program.configMap',
  },
  {
    what: 'a ConfigMap with a module outside of it',
    manifest: inConfigMap({ name: 'x' }, '/app/train.ts'),
    field: 'spec.training.program.module',
  },
  {
    what: 'a ConfigMap without a name',
    manifest: inConfigMap({}),
    field: 'spec.training.program.configMap.name',
  },
  ...['/train.ts', '../train.ts', 'lib/../../train.ts', 'lib/..'].map((path) => ({
    what: `a ConfigMap item at ${path}`,
    manifest: inConfigMap({ name: 'x', items: [{ key: 'train.ts', path }] }),
    field: 'spec.training.program.configMap.items[0].path',
  })),
  {
    what: 'parameters that are a list',
    manifest: spec({ training: { parameters: [] } }),
    field: 'spec.training.parameters',
  },
  {
    what: 'a precision that does not exist',
    manifest: spec({ workers: { resourceName: 'nvidia.com/gpu' }, training: { precision: 'tf32' } }),
    field: 'spec.training.precision',
  },
  {
    what: 'the transport TCP for GPUs',
    manifest: spec({ workers: { resourceName: 'nvidia.com/gpu' }, communication: { transport: 'TCP' } }),
    field: 'spec.communication.transport',
  },
  ...['None', 'Full'].map((sharding) => ({
    what: `quantization with the sharding ${sharding}`,
    manifest: spec({ communication: { quantization: 'Int8' }, memory: { sharding } }),
    field: 'spec.communication.quantization',
  })),
  { what: 'TF32 without a GPU', manifest: spec({ training: { precision: 'TF32' } }), field: 'spec.training.precision' },
  {
    what: 'TF32 with an empty resourceName',
    manifest: spec({ workers: { resourceName: '' }, training: { precision: 'TF32' } }),
    field: 'spec.training.precision',
  },
  {
    what: 'a resource without its domain',
    manifest: spec({ workers: { resourceName: 'gpu' } }),
    field: 'spec.workers.resourceName',
  },
  {
    what: 'two GPUs for a worker of one process',
    manifest: container({ resources: { limits: { 'nvidia.com/gpu': 2 } } }),
    field: 'spec.workers.processesPerWorker',
  },
  {
    what: 'fewer GPUs than processes',
    manifest: merged(container({ resources: { limits: { 'nvidia.com/gpu': '2' } } }), {
      spec: { workers: { processesPerWorker: 4, resourceName: 'nvidia.com/gpu' } },
    }),
    field: 'spec.workers.processesPerWorker',
  },
  {
    what: 'no GPU for processes that need one each',
    manifest: merged(container({ resources: { limits: { 'amd.com/gpu': 0 } } }), {
      spec: { workers: { resourceName: 'amd.com/gpu' } },
    }),
    field: 'spec.workers.processesPerWorker',
  },
  {
    what: 'a non-NVIDIA GPU without resourceName',
    manifest: container({ resources: { limits: { 'amd.com/gpu': '1' } } }),
    field: 'spec.workers.resourceName',
  },
  {
    what: 'an unknown order',
    manifest: spec({ communication: { order: 'priority' } }),
    field: 'spec.communication.order',
  },
  { what: 'a reserved port', manifest: spec({ communication: { port: 80 } }), field: 'spec.communication.port' },
  { what: 'a budget in GB', manifest: spec({ memory: { budget: '2GB' } }), field: 'spec.memory.budget' },
  { what: 'recycling as a string', manifest: spec({ memory: { recycling: 'yes' } }), field: 'spec.memory.recycling' },
  {
    what: 'a directory that is too long',
    manifest: spec({ checkpoint: { directory: 'x'.repeat(5000) } }),
    field: 'spec.checkpoint.directory',
  },
  ...['', 'gs://models/a', 'https://a', 's3:/models', 'S3://models', 's3://', 's3://models/..'].map((directory) => ({
    what: `the checkpoint directory "${directory}"`,
    manifest: spec({ checkpoint: { directory } }),
    field: 'spec.checkpoint.directory',
  })),
  ...['My_Claim', ''].map((volumeClaimName) => ({
    what: `the PVC name "${volumeClaimName}"`,
    manifest: spec({ checkpoint: { volumeClaimName } }),
    field: 'spec.checkpoint.volumeClaimName',
  })),
  ...['gs://models/a', 's3:/models/a', '/volume/a'].map((resumeFrom) => ({
    what: `resumeFrom "${resumeFrom}"`,
    manifest: spec({ checkpoint: { resumeFrom } }),
    field: 'spec.checkpoint.resumeFrom',
  })),
  ...[
    { volumes: [{ name: 'worker-volume', emptyDir: {} }] },
    { containers: [{ name: 'worker', volumeMounts: [{ name: 'mine', mountPath: '/volume' }] }] },
  ].map((pod) => ({
    what: `a PVC that would replace one of the template's ${Object.keys(pod)[0]}`,
    manifest: spec({ workers: { template: { spec: pod } }, checkpoint: { volumeClaimName: 'data' } }),
    field: 'spec.checkpoint.volumeClaimName',
  })),
  {
    what: 'a checkpoint directory outside the PVC',
    manifest: spec({ checkpoint: { volumeClaimName: 'data', directory: '/volumes/x' } }),
    field: 'spec.checkpoint.directory',
  },
  {
    what: 'a backoff factor below 1',
    manifest: spec({ failurePolicy: { backoff: { factor: 0.5 } } }),
    field: 'spec.failurePolicy.backoff.factor',
  },
  { what: 'an unknown field', manifest: spec({ replicas: 3 }), field: 'spec.replicas' },
  { what: 'an unknown nested field', manifest: spec({ checkpoint: { every: 3 } }), field: 'spec.checkpoint.every' },
  { what: 'an unknown field at the root', manifest: manifest({ Spec: {} }), field: 'Spec' },
  { what: 'an unknown field of metadata', manifest: manifest({ metadata: { label: {} } }), field: 'metadata.label' },
  {
    what: 'an unknown field of a pod template',
    manifest: spec({ workers: { template: { metadata: { name: 'x' } } } }),
    field: 'spec.workers.template.metadata.name',
  },
  { what: 'non-string labels', manifest: manifest({ metadata: { labels: { a: 1 } } }), field: 'metadata.labels.a' },
  { what: 'an overlong name', manifest: manifest({ metadata: { name: 'a'.repeat(46) } }), field: 'metadata.name' },
  { what: 'a name with a dot', manifest: manifest({ metadata: { name: 'a.b' } }), field: 'metadata.name' },
  { what: 'a name that starts with a digit', manifest: manifest({ metadata: { name: '1a' } }), field: 'metadata.name' },
  ...Object.entries({
    'a reserved environment variable': container({ env: [{ name: 'HAYATE_CONFIG', value: 'x' }] }),
    'a readiness probe': container({ readinessProbe: { exec: { command: ['true'] } } }),
    'a termination message path': container({ terminationMessagePath: '/tmp/end' }),
    'a reserved port name': container({ ports: [{ name: 'metrics', containerPort: 80 }] }),
    'a hostname': spec({ workers: { template: { spec: { hostname: 'mine' } } } }),
    'a reserved label': spec({ workers: { template: { metadata: { labels: { 'hayate.dev/job': 'other' } } } } }),
  }).map(([what, invalid]) => ({ what, manifest: invalid, field: 'spec.workers.template' })),
  {
    what: 'a container without a name',
    manifest: container({ name: undefined }),
    field: 'spec.workers.template.spec.containers[0].name',
  },
  {
    what: 'no containers',
    manifest: spec({ workers: { template: { spec: { containers: [] } } } }),
    field: 'spec.workers.template.spec.containers',
  },
  {
    what: 'restartPolicy Always',
    manifest: spec({ workers: { template: { spec: { restartPolicy: 'Always' } } } }),
    field: 'spec.workers.template.spec.restartPolicy',
  },
  { what: 'a status of an unknown phase', manifest: manifest({ status: { phase: 'Lost' } }), field: 'status.phase' },
];
