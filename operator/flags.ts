import { randomBytes } from 'node:crypto';
import { hostname } from 'node:os';
import { parseArgs } from 'node:util';
import { deviceOf } from '@hayate/crds/accelerator.ts';
import { wildcardAddress } from '@hayate/crds/ip-families.ts';
import { type JobDefaults, strictJobDefaults, withJobDefaults } from '@hayate/crds/job-defaults.ts';
import { podSpecProblems } from '@hayate/crds/pod-template.ts';
import { validateTrainingJob } from '@hayate/crds/schema/validate.ts';
import { apiVersion, resource, trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { pino } from 'pino';
import type { ControllerSettings } from './job-controller.ts';
import { type GangSchedulerName, podGroupSchedulers } from './trainingjob/gang/pod-groups.ts';

export const usage = `hayate-operator: runs TrainingJobs.
  --worker-image IMAGE       default worker image
  --gpu-worker-image IMAGE   default image for GPU workers; default: the worker image
  --kubeconfig FILE          default: KUBECONFIG, else the pod's service account
  --namespace NAME           watch only this namespace; default: all
  --service-account NS/NAME  the operator's own service account; jobs that name it are rejected
  --gang-scheduler NAME      auto (default): native PodGroups if the cluster serves them; volcano; none
  --job-defaults JSON        defaults for new jobs, as in the chart value jobDefaults
  --leader-election          enable leader election and preflight checks; required for several replicas
    --lease-name NAME        default hayate-operator
    --lease-namespace NAME   default: --namespace, else POD_NAMESPACE
  --metrics-port PORT        default 8080; --metrics-host HOST, default all IPv4 and IPv6 addresses
  --log-level LEVEL          default info`;

/** The Lease that the replicas of one Helm release share, and this replica's holder identity. */
export interface LeaseFlags {
  namespace: string;
  name: string;
  identity: string;
}

export interface Flags extends ControllerSettings {
  kubeconfigFile: string | undefined;
  lease: LeaseFlags | undefined;
  metricsPort: number;
  metricsHost: string;
  logLevel: string;
}

/** Parses the command line. Returns `help` for --help. @throws an error that lists all invalid flags */
export function readFlags(argv: string[], env: NodeJS.ProcessEnv): Flags | 'help' {
  const { values } = parseArgs({
    args: argv,
    options: {
      'worker-image': { type: 'string' },
      'gpu-worker-image': { type: 'string' },
      kubeconfig: { type: 'string' },
      namespace: { type: 'string' },
      'service-account': { type: 'string' },
      'gang-scheduler': { type: 'string', default: 'auto' },
      'job-defaults': { type: 'string' },
      'leader-election': { type: 'boolean', default: false },
      'lease-name': { type: 'string', default: 'hayate-operator' },
      'lease-namespace': { type: 'string' },
      'metrics-port': { type: 'string', default: '8080' },
      'metrics-host': { type: 'string', default: wildcardAddress() },
      'log-level': { type: 'string', default: 'info' },
      help: { type: 'boolean', default: false },
    },
  });
  if (values.help) return 'help';
  const workerImage = values['worker-image'] ?? '';
  const kubeconfigFile = values.kubeconfig ?? env['KUBECONFIG'];
  const metricsPort = Number(values['metrics-port']);
  const levels = Object.keys(pino.levels.values);
  const namespace = values.namespace || undefined;
  const leaseNamespace = values['lease-namespace'] ?? namespace ?? env['POD_NAMESPACE'] ?? '';
  const serviceAccount = values['service-account'];
  const gangScheduler = values['gang-scheduler'] as GangSchedulerName;
  const schedulers = Object.keys(podGroupSchedulers);
  const rules: [boolean, string][] = [
    [
      Boolean(kubeconfigFile || env['KUBERNETES_SERVICE_HOST']),
      'not in a cluster: --kubeconfig or KUBECONFIG must name a file',
    ],
    [workerImage !== '', '--worker-image must name an image'],
    [
      /^\d{1,5}$/.test(values['metrics-port']) && metricsPort <= 65_535,
      `--metrics-port ${values['metrics-port']}: not a port number from 0 to 65535`,
    ],
    [
      serviceAccount === undefined || /^[^/]+\/[^/]+$/.test(serviceAccount),
      `--service-account ${serviceAccount}: not of the form NAMESPACE/NAME`,
    ],
    [schedulers.includes(gangScheduler), `--gang-scheduler ${gangScheduler}: not one of ${schedulers.join(', ')}`],
    [levels.includes(values['log-level']), `--log-level ${values['log-level']}: not one of ${levels.join(', ')}`],
    [
      !values['leader-election'] || leaseNamespace !== '',
      '--leader-election needs a namespace for its lease: --lease-namespace or POD_NAMESPACE',
    ],
  ];
  const problems = rules.flatMap(([holds, problem]) => (holds ? [] : problem));
  if (problems.length > 0) throw new Error(problems.join('\n'));
  // Add a random suffix, so that a restarted container gets a new identity although its pod name is unchanged.
  const identity = `${env['POD_NAME'] ?? hostname()}_${randomBytes(4).toString('hex')}`;
  return {
    kubeconfigFile: kubeconfigFile || undefined,
    workerImage,
    gpuWorkerImage: values['gpu-worker-image'] || undefined,
    namespace,
    serviceAccount,
    gangScheduler,
    ...(values['job-defaults'] !== undefined && { jobDefaults: parseJobDefaults(values['job-defaults']) }),
    lease: values['leader-election'] ? { namespace: leaseNamespace, name: values['lease-name'], identity } : undefined,
    metricsPort,
    metricsHost: values['metrics-host'],
    logLevel: values['log-level'],
  };
}

/**
 * Parses --job-defaults and applies the defaults to a minimal job as a test. Invalid defaults therefore fail when the
 * operator starts, instead of failing every new job.
 */
function parseJobDefaults(json: string): JobDefaults {
  const { data: defaults, error } = strictJobDefaults.safeParse(JSON.parse(json));
  if (error !== undefined)
    throw new Error(
      error.issues.map(({ path, message }) => `--job-defaults .${path.join('.')}: ${message}`).join('\n'),
    );
  const training = { program: { builtin: 'mnist' }, globalBatchSize: 1, steps: 1 };
  const spec = withJobDefaults(trainingJobSpec.parse({ workers: { replicas: 1 }, training }), defaults);
  // The API server checks a job's GPU settings before these defaults are applied. A GPU request in the defaults would
  // bypass those checks, so reject it.
  if (deviceOf(spec.workers) === 'gpu')
    throw new Error('--job-defaults must not request GPUs; set workers.resourceName in each GPU job');
  const checked = validateTrainingJob({ apiVersion, kind: resource.kind, metadata: { name: 'job' }, spec });
  const problems = checked.ok ? podSpecProblems(spec.workers.template.spec) : checked.problems;
  if (problems.length === 0) return defaults;
  throw new Error(problems.map(({ message }) => `--job-defaults makes jobs invalid: ${message}`).join('\n'));
}
