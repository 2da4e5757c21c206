import { strictJobDefaults } from '@hayate/crds/job-defaults.ts';
import { z } from 'zod';

const name = z.string().max(253);
const labels = z.record(z.string(), z.string().max(63));

/** An object that the chart passes on unchanged, for Kubernetes to validate. */
const passthrough = z.looseObject({});

const images = z
  .strictObject({
    registry: z
      .string()
      .regex(/^([a-zA-Z0-9.-]+(:[0-9]+)?(\/[a-z0-9._-]+)*)?$/)
      .default('')
      .describe(
        'Registry of hayate-operator, hayate-worker and hayate-worker-gpu, for example registry.example.com/ml. A released chart defaults to the registry that it was pushed to.',
      ),
    tag: z.string().max(128).default('').describe("Tag of the three images. Defaults to the chart's appVersion."),
    pullPolicy: z
      .enum(['Always', 'IfNotPresent', 'Never'])
      .default('IfNotPresent')
      .describe('Pull policy of the operator image.'),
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
    enabled: z.boolean().default(true).describe('Install the TrainingJob CRD and update it on upgrades.'),
    keep: z
      .boolean()
      .default(true)
      .describe('Keep the CRD when the release is uninstalled. If false, uninstalling also deletes all TrainingJobs.'),
  })
  .prefault({});

const operator = z
  .strictObject({
    replicas: z
      .int()
      .min(0)
      .max(10)
      .default(2)
      .describe('Number of operator replicas. The leader reconciles jobs; the others are on standby.'),
    logLevel: z.enum(['trace', 'debug', 'info', 'warn', 'error']).default('info'),
    resources: passthrough.default({ requests: { cpu: '100m', memory: '128Mi' }, limits: { memory: '512Mi' } }),
    nodeSelector: labels.default({}),
    tolerations: z.array(passthrough).default([]),
    affinity: passthrough.default({}),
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
        'Whether to create a ServiceMonitor, a PodMonitor and a PrometheusRule. auto: only if the Prometheus Operator CRDs are installed.',
      ),
    labels: labels
      .default({})
      .describe(
        'Labels by which your Prometheus selects monitors and rules. For kube-prometheus-stack this is usually release: NAME-OF-ITS-RELEASE.',
      ),
    runbookUrl: z
      .string()
      .regex(/^(https?:\/\/[^\s#]+)?$/)
      .default('')
      .describe(
        'URL of the runbook page, to which alerts link in runbook_url. A release from GitHub sets it. If empty, each alert contains its section in the annotation runbook instead.',
      ),
    namespace: name
      .min(1)
      .default('monitoring')
      .describe('Namespace in which Prometheus runs. The network policies allow it to scrape metrics.'),
  })
  .prefault({});

const dashboards = z
  .strictObject({
    enabled: z
      .boolean()
      .default(true)
      .describe(
        'Create a ConfigMap for each dashboard, to be loaded by the Grafana sidecar. A release with scope: namespace creates none, because all teams share those of the release with scope: crd.',
      ),
    namespace: name.default('').describe('Namespace for the ConfigMaps. Defaults to the release namespace.'),
    labels: labels.default({ grafana_dashboard: '1' }).describe('Labels by which the sidecar finds the ConfigMaps.'),
    annotations: z.record(z.string(), z.string()).default({ grafana_folder: 'Hayate' }),
  })
  .prefault({});

const networkPolicies = z
  .strictObject({
    enabled: z
      .boolean()
      .default(false)
      .describe(
        "Create a NetworkPolicy for the operator's ingress and egress. Each job always gets its own NetworkPolicy.",
      ),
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
    .enum(['cluster', 'namespace', 'crd'])
    .default('cluster')
    .describe(
      'What to install. cluster: the CRD and an operator that watches all namespaces; requires a cluster administrator. namespace: only an operator for the release namespace; requires no permissions outside it, but the CRD must already be installed. crd: only the TrainingJob CRD, its RBAC roles and the dashboards; requires a cluster administrator.',
    ),
  gangScheduler: z
    .enum(['auto', 'volcano', 'none'])
    .default('auto')
    .describe(
      'Which scheduler places all workers of a job, or none. auto: kube-scheduler, if the cluster serves native PodGroups. volcano: Volcano, which must be installed. none: create no PodGroups. Jobs select Kueue independently, with scheduling.queueName.',
    ),
  jobDefaults: strictJobDefaults
    .default({})
    .describe(
      'Defaults for all jobs: checkpoint, queueName and a pod template. A job keeps the defaults that it was created with.',
    ),
  crds,
  operator,
  monitoring,
  dashboards,
  networkPolicies,
  global: passthrough.default({}).describe('Helm sets this when the chart is a dependency of another. Not used.'),
});
