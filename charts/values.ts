import { z } from 'zod';

const name = z.string().max(253);
const labels = z.record(z.string(), z.string().max(63));

/** Passed on as they are; Kubernetes checks them. */
const passedOn = z.looseObject({});

const images = z
  .strictObject({
    registry: z
      .string()
      .regex(/^([a-zA-Z0-9.-]+(:[0-9]+)?(\/[a-z0-9._-]+)*)?$/)
      .default('')
      .describe(
        'Required. Registry that you have pushed hayate-operator, hayate-worker and hayate-worker-gpu to, for example registry.example.com/ml.',
      ),
    tag: z.string().max(128).default('').describe("Tag of the three images. Empty = the chart's appVersion."),
    pullPolicy: z
      .enum(['Always', 'IfNotPresent', 'Never'])
      .default('IfNotPresent')
      .describe("When nodes pull the operator's image."),
    pullSecrets: z
      .array(name)
      .default([])
      .describe(
        "Names of Secrets in the release's namespace for pulling the operator's image. For workers, set imagePullSecrets in the job's workers.template or in the service account of the job's namespace.",
      ),
  })
  .prefault({});

const crds = z
  .strictObject({
    enabled: z.boolean().default(true).describe('Install the definition of TrainingJob, and update it on upgrades.'),
    keep: z
      .boolean()
      .default(true)
      .describe(
        'Keep the definition when the release is uninstalled. If false, uninstalling also deletes all TrainingJobs.',
      ),
  })
  .prefault({});

const operator = z
  .strictObject({
    replicas: z.int().min(0).max(10).default(2).describe('Number of replicas. One runs the jobs, the others stand by.'),
    logLevel: z.enum(['trace', 'debug', 'info', 'warn', 'error']).default('info'),
    resources: passedOn.default({ requests: { cpu: '100m', memory: '128Mi' }, limits: { memory: '512Mi' } }),
    nodeSelector: labels.default({}),
    tolerations: z.array(passedOn).default([]),
    affinity: passedOn.default({}),
    priorityClassName: name.default(''),
    podLabels: labels.default({}),
    podAnnotations: z.record(z.string(), z.string()).default({}),
  })
  .prefault({});

const monitoring = z
  .strictObject({
    create: z
      .enum(['auto', 'always', 'never'])
      .default('auto')
      .describe(
        'Whether to create a ServiceMonitor, a PodMonitor and a PrometheusRule. auto: only if the cluster has the Prometheus Operator, which defines these kinds.',
      ),
    labels: labels
      .default({})
      .describe(
        'Labels by which your Prometheus selects monitors and rules. For kube-prometheus-stack this is usually release: NAME-OF-ITS-RELEASE.',
      ),
    namespace: name
      .min(1)
      .default('monitoring')
      .describe('Namespace where Prometheus runs. Network policies let it read metrics.'),
  })
  .prefault({});

const dashboards = z
  .strictObject({
    enabled: z
      .boolean()
      .default(true)
      .describe("Create a ConfigMap for each dashboard, for the sidecar of Grafana's chart."),
    namespace: name.default('').describe("Namespace for the ConfigMaps. Empty = the release's namespace."),
    labels: labels.default({ grafana_dashboard: '1' }).describe('Labels by which the sidecar finds the ConfigMaps.'),
    annotations: z.record(z.string(), z.string()).default({ grafana_folder: 'Hayate' }),
  })
  .prefault({});

const networkPolicies = z
  .strictObject({
    enabled: z
      .boolean()
      .default(false)
      .describe('Restrict who can connect to the operator and the workers, and what the operator can connect to.'),
    jobNamespaces: z
      .array(name)
      .default([])
      .describe("Existing namespaces whose workers are protected, besides the release's own."),
    apiServerPorts: z
      .array(z.int().min(1).max(65_535))
      .min(1)
      .default([443, 6443, 8443, 16_443])
      .describe("Ports on which the cluster's API server may listen."),
  })
  .prefault({});

/** The chart's values. `values.yaml` and `values.schema.json` are generated from here. */
export const values = z.strictObject({
  images,
  scope: z
    .enum(['cluster', 'namespace', 'definition'])
    .default('cluster')
    .describe(
      "What to install. cluster: everything, with an operator for all namespaces; needs a cluster administrator. namespace: only an operator for the release's own namespace; needs no permissions outside it, but the definition must be installed. definition: only the definition of TrainingJob and the permissions to it; needs a cluster administrator.",
    ),
  crds,
  operator,
  monitoring,
  dashboards,
  networkPolicies,
  global: passedOn.default({}).describe('Helm sets this when the chart is a dependency of another. Not used.'),
});
