import { acceleratorOf } from '@hayate/crds/accelerator.ts';
import { ranksOf } from '@hayate/crds/ranks.ts';
import {
  configVariable,
  encodeWorkerConfig,
  labels,
  type Neighbours,
  telemetryPort,
} from '@hayate/crds/worker-config.ts';
import type { Container, Pod } from '../../kube/core.ts';
import { type Job, labelsOf, ownerOf } from './labels.ts';
import { withPodDefaults } from './pod-defaults.ts';
import { withoutMount, withProgram } from './program-volume.ts';
import { queueGroupOf } from './queue-group.ts';

/** Name of the worker's container where the template gives none. */
export const defaultWorkerName = 'worker';

/** Pod names carry the attempt, so that creating one twice is harmless and two attempts never share a name. */
export function podName(job: Pick<Job, 'name'>, index: number, attempt: number): string {
  return `${job.name}-w${index}-a${attempt}`;
}

/** One worker of one attempt: the template, overridden by the operator's own fields. Only rank 0 needs `neighbours`. */
export function desiredPod(
  job: Job,
  index: number,
  attempt: number,
  workerImage: string,
  neighbours?: Neighbours,
): Pod {
  const { metadata, spec } = job.spec.workers.template;
  const group = queueGroupOf(job, attempt);
  const [first, ...others] = (spec?.containers ?? []) as Partial<Container>[];
  return withProgram(job.spec.training.program, {
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: {
      name: podName(job, index, attempt),
      namespace: job.namespace,
      labels: {
        ...metadata?.labels,
        ...labelsOf(job, 'worker'),
        [labels.attempt]: String(attempt),
        [labels.workerIndex]: String(index),
        ...group.labels,
      },
      annotations: { ...metadata?.annotations, ...group.annotations },
      ownerReferences: [ownerOf(job)],
    },
    spec: withPodDefaults({
      // Workers never speak to the API server.
      automountServiceAccountToken: false,
      enableServiceLinks: false,
      ...spec,
      restartPolicy: 'Never',
      hostname: `${job.name}-w${index}`,
      subdomain: job.name,
      containers: [
        workerContainer(job, configOf(job, index, attempt, neighbours), workerImage, first ?? {}),
        ...(others as Container[]),
      ],
    }),
  });
}

function workerContainer(job: Job, config: string, workerImage: string, template: Partial<Container>): Container {
  const resourceName = acceleratorOf(job.spec.workers);
  const { port } = job.spec.communication;
  const ports = [
    { name: 'grpc', containerPort: port, protocol: 'TCP' },
    { name: 'metrics', containerPort: telemetryPort, protocol: 'TCP' },
  ];
  const kept = (template.ports ?? []).filter(
    (p) => !ports.some((own) => own.name === p.name || own.containerPort === p.containerPort),
  );
  const gpus = { [resourceName]: String(job.spec.workers.processesPerWorker) };
  const limits = { ...(resourceName === '' ? {} : gpus), ...template.resources?.limits };
  return {
    ...template,
    name: template.name ?? defaultWorkerName,
    image: template.image ?? workerImage,
    env: [...(template.env ?? []), { name: configVariable, value: config }],
    ports: [...kept, ...ports],
    ...(resourceName === '' ? {} : { resources: { ...template.resources, limits } }),
    // Where the worker leaves its last report.
    terminationMessagePath: '/dev/termination-log',
    readinessProbe: { ...probe('/readyz'), failureThreshold: 3 },
    // A worker answers long before it has joined its group, whatever its program does, and never stops: one that is silent for 30 s hangs, and does not merely wait for its turn on a busy machine.
    livenessProbe: template.livenessProbe ?? {
      ...probe('/healthz'),
      failureThreshold: 15,
      terminationGracePeriodSeconds: 1,
    },
    // The first answer may take long: the container may run other commands first, or load its files over a network.
    startupProbe: template.startupProbe ?? {
      ...probe('/healthz'),
      failureThreshold: Math.ceil(job.spec.limits.startupSeconds / probeSeconds),
    },
  };
}

const probeSeconds = 2;

function probe(path: string) {
  return {
    httpGet: { path, port: telemetryPort, scheme: 'HTTP' },
    periodSeconds: probeSeconds,
    timeoutSeconds: probeSeconds,
  };
}

function configOf(job: Job, index: number, attempt: number, neighbours?: Neighbours): string {
  const { workers, training, communication, memory, checkpoint, limits } = job.spec;
  const { processesPerWorker } = workers;
  return encodeWorkerConfig({
    job: { uid: job.uid, namespace: job.namespace, name: job.name, attempt },
    rank: index * processesPerWorker,
    worldSize: ranksOf(workers),
    processesPerWorker,
    peers: `${job.name}-w{worker}.${job.name}.${job.namespace}.svc:${communication.port}`,
    device: acceleratorOf(workers) === '' ? 'cpu' : 'gpu',
    training: { ...training, program: withoutMount(training.program) },
    communication,
    memory,
    checkpoint,
    // The first worker to run waits for the last one to get a node, and then for its start.
    startupSeconds: 2 * limits.startupSeconds,
    ...(index > 0 || neighbours === undefined ? {} : { neighbours }),
  });
}
